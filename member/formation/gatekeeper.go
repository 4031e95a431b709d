package formation

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"mailraft/admin/api"
	"mailraft/cluster/enroll"
	"mailraft/cluster/pki"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/await"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"
	"mailraft/member/boundary"
	"mailraft/member/config"
)

// A Gatekeeper is a running member's side of formation. It admits the expected
// members, and reports those that can't join. It does nothing unless the
// configuration lists them. Its methods are safe for concurrent use.
type Gatekeeper struct {
	Config    func() config.Config // returns the latest configuration
	Dial      DialFunc
	Authority *boundary.Authority
	HasQuorum func() bool // reports whether this member holds a lease
	// CheckAdmission returns an error if adding or replacing the named member
	// would take an administrator's decision, or a member by that name responds.
	CheckAdmission func(ctx context.Context, name string, isWitness bool) error
	// Restart asks for the member to be stopped, so that a Candidate can take its place.
	Restart func(reason error)

	latest atomic.Pointer[survey]
}

// JoinSecret reads the join secret. It implements boundary.Gatekeeper.
func (g *Gatekeeper) JoinSecret() (pki.JoinSecret, error) {
	cfg := g.Config()
	return cfg.Cluster.JoinSecret()
}

// Respond handles a request from a host that has proved that it has the join
// secret. It implements boundary.Gatekeeper.
func (g *Gatekeeper) Respond(ctx context.Context, r enroll.Request) (enroll.Response, error) {
	cfg := g.Config()
	if r.Expected.IsInquiry {
		report := newReport(&cfg)
		report.Boundary, report.HasQuorum = g.Authority.Identity.Boundary, g.HasQuorum()
		report.Member = g.Authority.Identity.ID
		return enroll.Response{Report: report}, nil
	}

	if cfg.IsOutdated {
		return enroll.Response{}, fmt.Errorf("%s admits nobody, because %w", cfg.Name, errInvalidFile)
	}
	name := cmp.Or(cfg.Cluster.Members.Find(r.Member.Name), r.Member.Name)
	if err := g.checkIsListed(ctx, &cfg, name, enroll.ProcessOf(r.Expected.Nonce)); err != nil {
		return enroll.Response{}, err
	}
	// Our lease can outlast the quorum, so don't keep the host waiting for long.
	catchUpCtx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	if err := g.Authority.CatchUp(catchUpCtx); err != nil {
		return enroll.Response{}, fmt.Errorf("%s cannot reach a quorum: %w", cfg.Name, err)
	}

	// The state machine compares names exactly, so give it the spelling that it knows.
	stored := g.storedName(cfg.Cluster.Members, name)
	r.Member.Name = stored
	if r.Expected.Former != 0 {
		if err := g.checkReadmitted(stored, r.Expected.Former); err != nil {
			return enroll.Response{}, boundary.UnanimousError(err.Error())
		}
		return enroll.Response{}, nil
	}

	v := g.Authority.State.View()
	old, _ := v.MemberNamed(stored)
	_, isFormer := v.FormerMember(r.Member.ID)
	v.Close()
	if isFormer {
		const reason = "an earlier attempt to join was accepted, but that member has since left"
		return enroll.Response{Error: reason, IsFormer: true, IsUnanimous: true}, nil
	}

	expected := command.ExpectedMember{Fingerprint: r.Expected.Fingerprint, Replace: old.ID, Witness: name == cfg.Cluster.Witness}
	return g.Authority.AdmitExpected(ctx, r, expected, func() error { return g.CheckAdmission(ctx, stored, expected.Witness) })
}

// storedName returns the name under which the cluster knows the given entry of
// members. It differs if the list was respelled after that host joined.
func (g *Gatekeeper) storedName(members config.Members, entry string) string {
	v := g.Authority.State.View()
	defer v.Close()
	if m, ok := v.MemberNamed(entry); ok {
		return m.Name
	}
	for m := range v.Members() {
		if !m.IsRetired() && members.EntryFor(m.Name) == entry {
			return m.Name
		}
	}
	for f := range v.FormerMembers() {
		if (f.BarsName(f.Name) || f.IsAwaited()) && members.EntryFor(f.Name) == entry {
			return f.Name
		}
	}
	return entry
}

// checkIsListed returns an error unless the given process is waiting at the address
// that our file lists for name. A host elsewhere therefore can't use the secret to
// take the place of a member that's merely down. Its own file must give it the same role.
func (g *Gatekeeper) checkIsListed(ctx context.Context, cfg *config.Config, name string, process uint64) error {
	addr, isListed := cfg.Cluster.Members[name]
	if !isListed {
		return fmt.Errorf("cluster.members on %s doesn't list %s; use the same file on every host", cfg.Name, name)
	}
	secret, err := cfg.Cluster.JoinSecret()
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, inquiryTimeout)
	defer cancel()
	report, err := inquire(ctx, g.Dial, name, &cfg.Cluster, secret)
	switch {
	case err != nil:
		return fmt.Errorf("%s cannot connect back to %w", cfg.Name, err)
	case report.Process != process:
		return fmt.Errorf("%s found another host named %s at %s; use the same file on every host", cfg.Name, name, addr)
	case (report.Witness == report.Name) != (cfg.Cluster.Witness == name):
		return fmt.Errorf("%s and %s disagree about whether it's the witness; use the same cluster.witness on every host", name, cfg.Name)
	}
	return nil
}

// checkReadmitted returns an error unless the data of former member id is no
// longer needed, and its host may join again under the same name.
func (g *Gatekeeper) checkReadmitted(name string, id mail.MemberID) error {
	v := g.Authority.State.View()
	defer v.Close()
	former, _ := v.FormerMember(id)
	_, hasSuccessor := v.MemberNamed(name)

	switch {
	case hasSuccessor:
		return fmt.Errorf("the cluster has continued with another disk for %s; check that the right one is mounted", name)
	case former.Cause != tables.CauseRemoved || former.SafetyNetLost:
		return fmt.Errorf("%s wasn't drained before it left the cluster, so its disk may still be needed", name)
	case v.IsNameBarred(former.Name):
		return fmt.Errorf("%s was removed from the cluster; to let it join again, run this on a member: %s",
			former.Name, phrase.ShellCommand("mailraft boundary readmit", former.Name))
	}
	return nil
}

const surveyInterval = 5 * time.Second

// Run records the join secret's fingerprint whenever it changes, and keeps
// Notices up to date. It returns when ctx is done.
func (g *Gatekeeper) Run(ctx context.Context) {
	for {
		cfg := g.Config()
		var s survey
		secret, err := cfg.Cluster.JoinSecret()
		// A secret that other users can read is all the more likely to need revoking.
		if err == nil || errors.Is(err, config.ErrPublicSecret) {
			g.recordSecret(ctx, secret)
		}
		if err == nil && !cfg.IsOutdated && g.isReporter() {
			s = takeSurvey(ctx, g.Dial, &cfg.Cluster, secret, "" /* own */)
			g.stopIfForeign(s)
		}
		g.latest.Store(&s)

		if !await.Sleep(ctx, surveyInterval) {
			return
		}
	}
}

// stopIfForeign stops this member if its disk turns out to be from another
// cluster, which it couldn't tell if the hosts all started at once. A cluster that
// works carries on, in case it's cluster.members that's wrong.
func (g *Gatekeeper) stopIfForeign(s survey) {
	theirs := s.majorityCluster()
	isWorking := g.HasQuorum() && len(g.Authority.State.Settings().Boundary.Voters) > 1
	if theirs != "" && theirs != g.Authority.Identity.Boundary && !isWorking {
		g.Restart(fmt.Errorf("most of the expected members belong to another cluster, %s", theirs))
	}
}

func (g *Gatekeeper) recordSecret(ctx context.Context, secret pki.JoinSecret) {
	if !g.HasQuorum() || slices.Contains(g.Authority.State.Settings().Boundary.JoinSecrets, secret.Fingerprint()) {
		return
	}
	_, err := g.Authority.Proposer.ProposeAndApply(ctx, command.KindJoinSecret, command.JoinSecret{Fingerprint: secret.Fingerprint()})
	if err != nil {
		g.Authority.Logger.Debug("cannot record the join secret's fingerprint, will retry", "error", err)
	}
}

// isReporter reports whether it's up to this member to report on the others.
// Leaving that to the leader, if there is one, avoids duplicate warnings.
func (g *Gatekeeper) isReporter() bool {
	return !g.HasQuorum() || g.Authority.State.Settings().Boundary.Leader == g.Authority.Identity.ID
}

// CheckSecret returns an error if this member can't admit anyone because its
// join secret is unusable or was revoked.
func (g *Gatekeeper) CheckSecret() error {
	cfg := g.Config()
	if !cfg.Cluster.FormsItself() {
		return nil
	}
	secret, err := cfg.Cluster.JoinSecret()
	if err == nil && g.Authority.State.Settings().Boundary.IsSecretRevoked(secret.Fingerprint()) {
		err = fmt.Errorf("the join secret in %s was revoked, so no host can join without a token; put a new secret there on every host",
			cfg.Cluster.JoinSecretFile)
	}
	return err
}

// Notices describes the expected members that can't join, and the voters that
// aren't expected. Hosts that don't respond are reported elsewhere, if they're members.
func (g *Gatekeeper) Notices() (notices []api.Notice) {
	latest := g.latest.Load()
	if latest == nil || len(*latest) == 0 {
		return nil
	}
	s, self, settings := *latest, g.Authority.Identity, g.Authority.State.Settings()
	members := g.Config().Cluster.Members

	for _, a := range s {
		stored := g.storedName(members, a.name)
		// The survey may be from just before the host joined.
		isUp := slices.ContainsFunc(settings.Members, func(m tables.Member) bool {
			return m.InService() && tables.SameName(m.Name, stored)
		})
		member := settings.Member(a.report.Member)
		var kind, text string
		switch r := a.report; {
		case errors.Is(a.err, enroll.ErrWrongSecret):
			kind = "wrong-join-secret"
			text = fmt.Sprintf("compared with %s, %v", self.Name, enroll.ErrWrongSecret)
		case r.Waiting != "" && !isUp && !g.wasJustRemoved(stored):
			kind = "waiting-to-join"
			text = "is waiting to become a member: " + r.Waiting
		case r.Boundary != "" && r.Boundary != self.Boundary:
			kind = "foreign-disk"
			text = fmt.Sprintf("its disk belongs to cluster %s, but %s's belongs to cluster %s; stop the host that has the wrong disk",
				r.Boundary, self.Name, self.Boundary)
		case g.wasLeftBehind(r.Member):
			// It can't find that out for itself if it left before applying the list of voters.
			kind = "left-behind"
			text = fmt.Sprintf("the cluster has continued without its disk (member %s); stop the host that has the wrong disk, "+
				"then mount the right one or move the contents of its data directory elsewhere", r.Member)
		case member != nil && !member.Witness && r.Witness == r.Name:
			kind = "not-a-witness"
			text = "is a full member, although its cluster.witness names it; " +
				"delete that setting, or remove and readmit the member to change its role"
		default:
			continue
		}
		notices = append(notices, api.Notice{Name: a.name, Kind: kind, Text: strings.Map(blankControl, text)})
	}

	for _, m := range settings.Members {
		isExpected := slices.ContainsFunc(s, func(a answer) bool {
			return tables.SameName(a.name, cmp.Or(members.EntryFor(m.Name), m.Name)) || a.report.Member == m.ID
		})
		if !isExpected && settings.IsVoter(m.ID) && !m.Leaving && !m.IsRetired() {
			remove := phrase.ShellCommand("mailraft boundary remove", m.Name)
			p := mail.Problemf("unexpected-voter", "", "is a voter, but isn't in cluster.members; list it there, or remove it").
				WithFixes(mail.Fix{Label: "If " + m.Name + " is no longer needed, remove it", Command: remove})
			notices = append(notices, api.Notice{Member: m.ID, Name: m.Name, MemberProblem: p})
		}
	}
	return notices
}

// removalGracePeriod is how long an administrator has to stop or unlist a removed
// member's host, which comes back as a candidate, before it's reported.
const removalGracePeriod = time.Hour

// wasJustRemoved reports whether name is barred by a removal within removalGracePeriod.
func (g *Gatekeeper) wasJustRemoved(name string) bool {
	v := g.Authority.State.View()
	defer v.Close()
	for f := range v.FormerMembers() {
		if f.BarsName(name) && v.Applied().Time.Sub(f.At) < removalGracePeriod {
			return true
		}
	}
	return false
}

// wasLeftBehind reports whether member id was replaced, or left out of a recovery.
func (g *Gatekeeper) wasLeftBehind(id mail.MemberID) bool {
	v := g.Authority.State.View()
	defer v.Close()
	former, isFormer := v.FormerMember(id)
	return isFormer && former.Cause != tables.CauseRemoved
}

// blankControl keeps another host's text from sending escape sequences to a terminal.
func blankControl(r rune) rune {
	if mail.IsControl(r) {
		return ' '
	}
	return r
}
