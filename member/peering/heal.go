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

// A member whose log or state is damaged heals itself: it puts both aside, and fetches them from the other members.
// That erases its entries and its votes, which Raft assumes never to happen. The member is then rolled back, like one whose
// disk was restored from an old image, and does not vote until it has caught up (vote.go).
//
// So a member may heal only if the others can do without it. This file finds that out, by polling the other members
// for their greetings, which describe their logs. The member cannot read the voters from its damaged state, so it asks
// at the addresses that it has reached last. A voter is intact if it is not rolled back. DESIGN.md has the whole proof.

// Heal puts the damaged log and state in fs aside, or returns why that is not safe now. The member must not
// answer at its cluster port meanwhile, so that another damaged member does not count on it.
func Heal(c *config.Config, id *datadir.Identity, fs vfs.FS, dial DialFunc, damage error, log hclog.Logger) error {
	if err := id.MayHeal(); err != nil {
		return err
	}

	h, err := awaitQuorum(id, dial, listAddresses(c, id, log))
	if err != nil {
		return err
	}

	h.Damage = damage.Error()
	log.Error("log or state is corrupt; moving both aside and fetching them from the other members",
		"error", damage, "to", c.Path(datadir.DirDamaged))
	return id.Heal(c, fs, h)
}

var errNoQuorum = errors.New("the other members have no quorum without it; start them, list them in the peers setting if they " +
	`have moved, or run "mailraft boundary recover" on the most up-to-date one if a majority is lost or there are only two voters; ` +
	`with a single voter, use "mailraft snapshot restore"`)

// stepDownTime is longer than a leader stays in office without a quorum.
const stepDownTime = 3 * time.Second

// awaitQuorum returns the term and the end of the log of a leader that has a quorum without this member. It returns
// errNoQuorum if there is no such leader. candidacyMax is a time after which every candidate has given up its election.
func awaitQuorum(id *datadir.Identity, dial DialFunc, addrs []string) (datadir.Healing, error) {
	for began := time.Now(); time.Since(began) < 2*candidacyMax; time.Sleep(surveyInterval) {
		silentFor := time.Since(began) // this member has answered no other member for at least so long
		p := pollVoters(id, dial, addrs)

		// Without an intact majority, the others need this member for a quorum. It gives up at once, because it may
		// still be able to run with its damage.
		if !p.isMajority(p.intact) {
			break
		}

		// The first danger is that a committed entry is lost with our log. A leader has all committed entries. If it still
		// has a quorum although we have been silent for stepDownTime, it does not depend on us.
		hasIndependentLeader := p.newest.Leads && p.newest.Serving && silentFor >= stepDownTime

		// The second danger is that a candidate of a later term still counts a vote that we forget. If we voted in that
		// term again, it could get two leaders. There is no such candidate if all other voters have answered, because
		// then we know the highest term. Otherwise we wait until every candidate has given up.
		haveAllAnswered := p.intact >= len(p.voters)-1
		haveOldVotesExpired := silentFor > candidacyMax
		canForgetVotes := haveAllAnswered || haveOldVotesExpired

		if hasIndependentLeader && canForgetVotes {
			return datadir.Healing{Term: p.newest.Term, Index: p.newest.Last}, nil
		}
	}
	return datadir.Healing{}, errNoQuorum
}

// pollInterval is the least time between two polls of a member that runs with damage.
const pollInterval = 5 * time.Second

// AwaitRestart returns true when a member that runs with damage should restart, because Heal is then likely to
// succeed and mail can flow without the member. It returns false if ctx ends first.
func AwaitRestart(ctx context.Context, c *config.Config, id *datadir.Identity, dial DialFunc, log hclog.Logger) bool {
	// The pause is random, because two damaged members that restart together both fail to heal.
	for await.Sleep(ctx, pollInterval+rand.N(pollInterval)) {
		if id.MayHeal() != nil || id.HasJustRestartedToHeal() {
			continue
		}
		if p := pollVoters(id, dial, listAddresses(c, id, log)); !p.isMajority(p.serving) {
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

// listAddresses returns the addresses at which a member can look for the others without reading its state.
func listAddresses(c *config.Config, id *datadir.Identity, log hclog.Logger) []string {
	return slices.AppendSeq(slices.Clone(c.Cluster.Peers), maps.Values(readAddresses(id, log)))
}

// poll has the answers of the other members to a damaged one.
type poll struct {
	newest  greeting // an answer from the highest term; that of its leader, if the leader has answered
	voters  []string // addresses of all voters, including the damaged one
	intact  int      // voters that have answered, and are not rolled back
	serving int      // intact voters that have a lease, and so have caught up
}

func (p poll) isMajority(n int) bool { return n > len(p.voters)/2 }

// pollVoters asks the members at the addresses, and the voters that their answers name.
func pollVoters(id *datadir.Identity, dial DialFunc, addrs []string) poll {
	answers := askAll(id, dial, addrs)
	p := poll{newest: findLatestTerm(maps.Values(answers))}
	p.voters = append(slices.Clone(p.newest.OtherVoters), p.newest.Address)

	// If the answer names voters that were not asked, begin again with all addresses.
	isNew := func(addr string) bool {
		isOtherVoter := addr != "" && addr != id.Addr
		return isOtherVoter && !slices.Contains(addrs, addr)
	}
	if slices.ContainsFunc(p.voters, isNew) {
		return pollVoters(id, dial, slices.Concat(addrs, p.voters))
	}

	for _, a := range answers {
		if !slices.Contains(p.voters, a.Address) || a.RolledBack {
			continue
		}
		p.intact++
		if a.Serving {
			p.serving++
		}
	}
	return p
}

// askAll returns the greetings of the other members that answer at the addresses, and that accept this member.
func askAll(id *datadir.Identity, dial DialFunc, addrs []string) map[mail.MemberID]greeting {
	ctx, cancel := context.WithTimeout(context.Background(), surveyTime)
	defer cancel()

	answers := map[mail.MemberID]greeting{}
	var mu sync.Mutex
	var calls sync.WaitGroup
	for _, addr := range addrs {
		calls.Go(func() {
			c, err := dial(ctx, addr, port.Raft)
			if err != nil {
				return
			}
			defer c.Close()

			_ = c.SetDeadline(time.Now().Add(surveyTime)) // the exchange fails if the connection is closed
			a, err := exchange(c, greeting{Address: id.Addr, Question: true})
			if err != nil {
				return
			}

			from := identityOf(c).Member
			acceptsUs := a.Verdict.Denied == "" && a.Verdict.Waiting == ""
			if from != id.ID && acceptsUs {
				mu.Lock()
				defer mu.Unlock()
				answers[from] = a.Greeting
			}
		})
	}

	calls.Wait()
	return answers
}
