package settingsfile

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"mailraft/admin/api"
	"mailraft/cluster/link"
	"mailraft/cluster/pki"
	"mailraft/fsm/tables"
	"mailraft/internal/await"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"

	"github.com/hashicorp/go-hclog"
)

const (
	pollInterval  = 2 * time.Second  // also the time that voters have to respond
	retryInterval = 10 * time.Second // for a rejected file, since planning may query mailbox servers
	// rolloutTime is how long a voter can have a file that lacks a majority
	// before it's reported.
	rolloutTime = 10 * time.Minute
)

// readMethod is the RPC that reads a member's file. The request is the digest
// of the version that was last applied.
var readMethod = link.Method[string, vote]{Kind: 0x3d}

// vote describes one member's file.
type vote struct {
	IsConfigured bool   `json:"configured,omitempty"` // the member has the settings-file setting
	Digest       string `json:"digest,omitempty"`     // empty unless it has a valid file
	Content      []byte `json:"content,omitempty"`    // omitted if it's the version that was last applied
}

// Syncer serves this member's file to the leader, and applies the majority's
// file while this member is the leader. Every member runs one, with or without
// a file of its own. Set all the exported fields before use.
type Syncer struct {
	Path   string // this member's file, or "" if it has none
	Self   mail.MemberID
	State  interface{ View() *tables.View }
	Caller link.Caller
	Logger hclog.Logger
	// CountExpected returns the number of entries in cluster.members. It may be nil.
	CountExpected func() int
	// Apply puts content in force; see admin.Server.ApplySettingsFile.
	Apply func(ctx context.Context, previous tables.SettingsFile, content []byte, reason string) error

	problems atomic.Pointer[[]mail.MemberProblem]
}

// progress is what the leader remembers between polls.
type progress struct {
	attempted string    // digest of the last version that had a majority
	retryAt   time.Time // earliest time to try that version again
	rejection error     // why it was rejected, if it was
	attempts  int       // how often it has been tried

	outvoted      map[string]string // by member name, the digests of files that lack a majority and aren't in force
	outvotedSince time.Time         // when outvoted last changed
}

// HandleRequests registers the handler for the leader's polls.
func (s *Syncer) HandleRequests(mux link.Mux) {
	readMethod.Handle(mux, func(_ context.Context, _ pki.Identity, applied string) (vote, error) { return s.ownVote(applied), nil })
}

// Problems explains why the voters' files aren't in force. It's empty unless
// this member is the leader. Each member reports its own unreadable or
// malformed file; see [CheckUnlessApplied].
func (s *Syncer) Problems() []mail.MemberProblem {
	if list := s.problems.Load(); list != nil {
		return *list
	}
	return nil
}

// Lead polls the voters and applies their file until ctx is done. Call it when
// this member becomes the leader.
func (s *Syncer) Lead(ctx context.Context) {
	defer s.problems.Store(nil)
	var p progress
	for {
		problems := s.sync(ctx, &p)
		if ctx.Err() != nil {
			return
		}
		for _, text := range mail.ProblemTexts(problems) {
			if !slices.Contains(mail.ProblemTexts(s.Problems()), text) {
				s.Logger.Warn("settings file is not in force", "reason", text)
			}
		}
		s.problems.Store(&problems)

		if !await.Sleep(ctx, pollInterval) {
			return
		}
	}
}

// sync polls the voters once, applies the majority's file if it's new, and
// returns the current problems.
func (s *Syncer) sync(ctx context.Context, p *progress) (problems []mail.MemberProblem) {
	// Read the applied version before polling, since the state machine rejects
	// the change if another one has been applied since. Old votes therefore
	// can't undo a newer version.
	v := s.State.View()
	settings, applied := v.Settings(), v.SettingsFile()
	v.Close()
	b := &settings.Boundary
	if b.Boundary == "" {
		return nil
	}

	inForce := applied.Digest()
	votes := s.poll(ctx, settings, inForce)
	size := s.intendedSize(settings, votes)
	winner, reason := elect(votes, size, b.AwaitsSettings)
	if winner.Digest != p.attempted || winner.Digest == inForce {
		p.attempted, p.retryAt, p.rejection, p.attempts = winner.Digest, time.Time{}, nil, 0
	}
	if winner.Digest != "" && winner.Digest != inForce && !time.Now().Before(p.retryAt) {
		p.rejection = s.Apply(ctx, applied, winner.Content, reason)
		p.retryAt = time.Now().Add(retryInterval)
		p.attempts++
	}
	// A conflict with another change is only a problem if a retry doesn't resolve it.
	if p.rejection != nil && (p.attempts > 1 || !isOutdated(p.rejection)) {
		problems = append(problems, s.describeRejection(p.rejection, b.AwaitsSettings))
	}

	outvoted := map[string]string{}
	for id, x := range votes {
		if x.Digest != "" && x.Digest != inForce && x.Digest != winner.Digest {
			outvoted[settings.Member(id).Name] = x.Digest
		}
	}
	if !maps.Equal(outvoted, p.outvoted) {
		p.outvoted, p.outvotedSince = outvoted, time.Now()
	}
	// Don't wait for a rollout if a new cluster refuses mail in the meantime, or members are missing.
	isUrgent := b.Opened && (b.AwaitsSettings || len(b.Voters) < size)
	if len(outvoted) > 0 && (isUrgent || time.Since(p.outvotedSince) >= rolloutTime) {
		text := fmt.Sprintf("the settings file on %s is not in force, because that takes %d voters with the same content; "+
			"give every member the same file", strings.Join(slices.Sorted(maps.Keys(outvoted)), ", "), size/2+1)
		if len(b.Voters) < size {
			text += ", and add the missing members"
		}
		problems = append(problems, mail.MemberProblem{Kind: "settings-outvoted", Text: text})
	}
	return problems
}

// intendedSize returns the number of voters of which a file needs a majority. It
// includes those that have yet to join, so that a founder or the survivor of a
// recovery can't decide alone, unless a file lowers min-voters.
func (s *Syncer) intendedSize(settings *tables.Settings, votes map[mail.MemberID]vote) int {
	size := settings.Params.MinVoters
	for _, x := range votes {
		doc, _ := api.ParseDocument(x.Content) // empty unless it's a valid, new version
		declared, _ := withParameters(settings.Params, doc)
		size = min(size, declared.MinVoters)
	}
	if settings.Boundary.AwaitsSettings && s.CountExpected != nil {
		size = max(size, s.CountExpected())
	}
	return max(size, len(settings.Boundary.Voters))
}

// poll returns the votes of the voters that respond in time.
func (s *Syncer) poll(ctx context.Context, settings *tables.Settings, applied string) map[mail.MemberID]vote {
	ctx, cancel := context.WithTimeout(ctx, pollInterval)
	defer cancel()

	others := map[mail.MemberID]string{}
	for _, m := range settings.Members {
		if m.ID != s.Self && settings.IsVoter(m.ID) {
			others[m.ID] = m.ID.Contact(m.Addr)
		}
	}
	votes, _ := readMethod.CallAll(ctx, s.Caller, others, applied)
	if settings.IsVoter(s.Self) && settings.Member(s.Self) != nil {
		votes[s.Self] = s.ownVote(applied)
	}
	return votes
}

func (s *Syncer) ownVote(applied string) vote {
	if s.Path == "" {
		return vote{}
	}

	content, err := read(s.Path)
	digest := tables.SettingsFile{Content: content}.Digest()
	switch {
	case err != nil, len(content) == 0:
	case digest == applied:
		return vote{IsConfigured: true, Digest: digest}
	case validate(content) == nil:
		return vote{IsConfigured: true, Digest: digest, Content: content}
	}
	return vote{IsConfigured: true}
}

// elect returns the file that a majority of the voters have, and the reason to
// record when applying it. The Digest is empty if there's no such file.
//
// If a new cluster is waiting for its first file (isAwaited) but the setting has
// been removed, elect returns an empty document, which ends the wait.
func elect(votes map[mail.MemberID]vote, voters int, isAwaited bool) (winner vote, reason string) {
	counts := map[string]int{}
	isConfigured := false
	for _, x := range votes {
		isConfigured = isConfigured || x.IsConfigured
		counts[x.Digest]++
		if x.Digest != "" && counts[x.Digest] > voters/2 {
			return x, "a majority of the voters have this file"
		}
	}

	if isAwaited && !isConfigured && len(votes) > voters/2 {
		empty := tables.SettingsFile{Content: []byte("{}")}
		return vote{Digest: empty.Digest(), Content: empty.Content}, "settings-file is no longer configured"
	}
	return vote{}, ""
}

// maxRejectionBytes limits the reasons in a rejection, which can name every
// object in the file.
const maxRejectionBytes = 500

func isOutdated(err error) bool {
	problem, ok := errors.AsType[*api.Problem](err)
	return ok && problem.Outdated
}

// describeRejection describes an error from Apply for the status. isFirst is set
// if a new cluster refuses mail until it has a file.
func (s *Syncer) describeRejection(err error, isFirst bool) mail.MemberProblem {
	effect := "the previous settings stay in force"
	if isFirst {
		effect = "this new cluster accepts no mail"
	}
	reason := mail.Truncate(strings.Join(strings.Fields(err.Error()), " "), maxRejectionBytes)
	p := mail.Problemf("settings-rejected", "", "the settings file cannot be applied, so %s: %s", effect, reason)

	switch problem, ok := errors.AsType[*api.Problem](err); {
	case ok && (problem.Forceable || problem.Status == http.StatusForbidden):
		p.Text += "; if the file is correct, make that change by command, and the rest will follow"
	case isFirst && s.Path != "":
		// Unlike "config check", this repeats the tests that depend on the cluster and the mailbox servers.
		p.Fixes = []mail.Fix{{
			Label:   "Fix the cause, or correct the file on every member; the cluster retries by itself. To test the file",
			Task:    mail.TaskRun,
			Command: phrase.ShellCommand("mailraft directory import --dry-run", s.Path),
		}}
	}
	return p
}
