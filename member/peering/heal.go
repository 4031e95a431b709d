package peering

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"mailraft/cluster/port"
	"mailraft/internal/await"
	"mailraft/internal/mail"
	"mailraft/member/config"
	"mailraft/member/datadir"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
)

// A member heals a corrupt log or state by moving both aside and fetching them
// from the other members. This erases its entries and votes, which Raft assumes
// can never happen. The member is therefore treated as rolled back, just as if
// its disk had been restored from an old image, and doesn't vote until it has
// caught up (see vote.go).
//
// Healing is only safe if the cluster can do without this member. We check that
// by polling the others for their greetings. Since the list of voters can't be
// read from a corrupt state, we start with the cached and configured addresses.
// See DESIGN.md for the proof.

// Heal moves the corrupt log and state in fs aside, or returns an error if that
// isn't currently safe. corruption is the error that revealed the problem. It
// also refuses if the member has healed recently. Heal can block for about 20
// seconds while it polls the other members.
//
// The stores must be closed. The member must not respond on its cluster port
// during the call, or another corrupt member might count it toward a quorum.
func Heal(c *config.Config, id *datadir.Identity, fs vfs.FS, dial DialFunc, corruption error, log hclog.Logger) error {
	if err := id.CheckCanHeal(); err != nil {
		return err
	}

	h, err := awaitQuorum(id, dial, listAddresses(c, id, log))
	if err != nil {
		return err
	}

	h.Damage = corruption.Error()
	log.Error("log or state is corrupt; moving both aside and fetching them from the other members",
		"error", corruption, "to", c.Path(datadir.DirDamaged))
	return id.Heal(c, fs, h)
}

var errNoQuorum = errors.New("the other members have no quorum without it; start them, list them in the peers setting if they " +
	`have moved, or run "mailraft boundary recover" on the most up-to-date one if a majority is lost or there are only two voters; ` +
	`with a single voter, use "mailraft snapshot restore"`)

// stepDownTime is an upper bound on how long a leader takes to step down after
// losing its quorum.
const stepDownTime = 3 * time.Second

// awaitQuorum polls addrs until it's safe to discard this member's entries and
// votes. It returns the leader's term and last log index, which cover
// everything that this member is about to forget. After healing, the member
// must not follow a leader from an older term.
//
// It returns errNoQuorum if it doesn't find a leader that has a quorum without
// this member. It polls for up to twice maxCandidacy, the longest time that a
// candidate waits for votes.
func awaitQuorum(id *datadir.Identity, dial DialFunc, addrs []string) (datadir.Healing, error) {
	for start := time.Now(); time.Since(start) < 2*maxCandidacy; time.Sleep(surveyInterval) {
		silentFor := time.Since(start) // lower bound on how long we've been unresponsive
		p := pollVoters(id, dial, addrs)

		// Without an intact majority, the others need us for a quorum. Give up
		// immediately, so that the caller can try to start with the corrupt
		// data and keep voting.
		if !p.isMajority(p.intact) {
			break
		}

		// We must not lose a committed entry along with our log. The leader has all
		// of them, and its lease shows that it has a quorum. If it still has one
		// after we've been silent for stepDownTime, it doesn't depend on us.
		hasIndependentLeader := p.highestTerm.IsLeader && p.highestTerm.HasLease && silentFor >= stepDownTime

		// A candidate in a later term must not still be counting a vote that
		// we're about to forget. If we voted again in that term, it could have
		// two leaders. There's no such candidate if every other voter responded
		// and the leader's term is the highest. Rolled-back voters don't count,
		// as they may have forgotten a term too. Otherwise, wait until any such
		// election has timed out.
		areAllOthersIntact := p.intact >= len(p.voters)-1
		haveOldVotesExpired := silentFor > maxCandidacy
		canForgetVotes := areAllOthersIntact || haveOldVotesExpired

		if hasIndependentLeader && canForgetVotes {
			return datadir.Healing{Term: p.highestTerm.Term, Index: p.highestTerm.LastIndex}, nil
		}
	}
	return datadir.Healing{}, errNoQuorum
}

// restartPollInterval is the minimum delay between polls in AwaitRestart.
const restartPollInterval = 5 * time.Second

// AwaitRestart blocks until a member that's running with a corrupt log or state
// should restart, so that it can call [Heal] at startup. That's when a majority
// of the voters hold a lease, not counting this member, so healing is likely to
// succeed and mail can flow without it. AwaitRestart records the restart, to
// limit restarts to one an hour, and returns true. It returns false if ctx is
// canceled first.
func AwaitRestart(ctx context.Context, c *config.Config, id *datadir.Identity, dial DialFunc, log hclog.Logger) bool {
	// Add jitter, because two corrupt members that restart together would both
	// fail to heal.
	for await.Sleep(ctx, restartPollInterval+rand.N(restartPollInterval)) {
		if id.CheckCanHeal() != nil || id.RecentlyRestartedToHeal() {
			continue
		}
		if p := pollVoters(id, dial, listAddresses(c, id, log)); !p.isMajority(p.withLease) {
			continue
		}

		err := id.RecordRestartToHeal()
		if err == nil {
			return true
		}
		log.Warn("cannot prepare to repair the log and state, will retry", "error", err)
	}
	return false
}

// listAddresses returns the other members' configured addresses, and the cached
// ones at which they were last reached. It doesn't read the state.
func listAddresses(c *config.Config, id *datadir.Identity, log hclog.Logger) []string {
	return slices.AppendSeq(slices.Clone(c.Cluster.Peers), maps.Values(readAddresses(id, log)))
}

// poll summarizes the other members' responses to pollVoters.
type poll struct {
	highestTerm greeting // greeting with the highest term, preferring the leader's
	voters      []string // addresses of all voters, including this member, according to highestTerm
	intact      int      // voters that responded and aren't rolled back
	withLease   int      // intact voters that hold a lease from the leader, and so are caught up
}

func (p poll) isMajority(n int) bool { return n > len(p.voters)/2 }

// pollVoters queries the members at addrs, along with any other voters listed
// by the respondent with the highest term. If nobody responds, the poll has a
// single voter with an empty address, and no majority.
func pollVoters(id *datadir.Identity, dial DialFunc, addrs []string) poll {
	greetings := queryAll(id, dial, addrs)
	p := poll{highestTerm: latestTermGreeting(maps.Values(greetings))}
	p.voters = append(slices.Clone(p.highestTerm.OtherVoters), p.highestTerm.Address)

	// If we've learned of voters that we didn't query, start over and include them.
	isNew := func(addr string) bool {
		isOtherVoter := addr != "" && addr != id.Addr
		return isOtherVoter && !slices.Contains(addrs, addr)
	}
	if slices.ContainsFunc(p.voters, isNew) {
		return pollVoters(id, dial, slices.Concat(addrs, p.voters))
	}

	for _, g := range greetings {
		if !slices.Contains(p.voters, g.Address) || g.RolledBack {
			continue
		}
		p.intact++
		if g.HasLease {
			p.withLease++
		}
	}
	return p
}

// queryAll queries addrs concurrently, without opening Raft connections, and
// returns the greetings of the other members that respond. It omits those that
// say this member doesn't belong to their cluster (DenialReason), and those
// that have stopped participating until an administrator intervenes
// (WaitReason).
func queryAll(id *datadir.Identity, dial DialFunc, addrs []string) map[mail.MemberID]greeting {
	ctx, cancel := context.WithTimeout(context.Background(), peerTimeout)
	defer cancel()

	greetings := map[mail.MemberID]greeting{}
	var mu sync.Mutex
	var calls sync.WaitGroup
	for _, addr := range addrs {
		calls.Go(func() {
			c, err := dial(ctx, addr, port.Raft)
			if err != nil {
				return
			}
			defer c.Close()

			_ = c.SetDeadline(time.Now().Add(peerTimeout))
			resp, err := exchange(c, greeting{Address: id.Addr, QueryOnly: true})
			if err != nil {
				return
			}

			from := identityOf(c).Member
			acceptsUs := resp.Verdict.DenialReason == "" && resp.Verdict.WaitReason == ""
			if from != id.ID && acceptsUs {
				mu.Lock()
				defer mu.Unlock()
				greetings[from] = resp.Greeting
			}
		})
	}

	calls.Wait()
	return greetings
}
