package queue_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/admin/status"
	"mailraft/deliver"
	"mailraft/deliver/remote"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/member/queue"
	"mailraft/member/report"

	"github.com/hashicorp/go-hclog"
)

const (
	providerAddress = "smtps://provider.test:465"
	shop, scanner   = "shop@site.test", "scanner@site.test"
)

var allMembers = []mail.MemberID{admintest.M1, admintest.M2, admintest.M3}

// relay is a cluster whose default route is a provider. The members' schedulers,
// deliverers and SMTP clients, the state machine and the status are all real.
// It must be used inside a synctest bubble.
type relay struct {
	*provider
	t          *testing.T
	state      *admintest.Boundary
	began      time.Time
	deliverers map[mail.MemberID]*deliver.Deliverer
	sent       int

	lock     sync.Mutex // guards state.Now and contents
	contents map[mail.ContentID][]byte
}

// newRelay starts three members with nothing but the provider's address and a login.
func newRelay(t *testing.T) *relay {
	return startRelay(t, admintest.New(t), directory.NextHop{}, allMembers...)
}

func startRelay(t *testing.T, state *admintest.Boundary, hop directory.NextHop, members ...mail.MemberID) *relay {
	r := &relay{
		provider: newProvider(t), t: t, state: state, began: time.Now(),
		deliverers: map[mail.MemberID]*deliver.Deliverer{}, contents: map[mail.ContentID][]byte{},
	}
	hop.Address, hop.Credential, hop.TLS = providerAddress, "provider", directory.TLSRequired
	r.commit(command.KindNextHop, command.NextHops{Put: []directory.NextHop{hop}})
	r.commit(command.KindDirectory, command.Directory{Domains: []directory.Domain{{Name: "*", Kind: directory.Relay, NextHop: hop.Address}}})

	for _, id := range members {
		transport := &remote.Transport{
			Host: "m.test", Dial: r.dialer(id), Hop: func(directory.Addr) directory.NextHop { return hop },
			Credential: func(string, string) (remote.Credential, error) {
				return remote.Credential{User: "account", Password: "s3cret"}, nil
			},
		}
		var schedulerState queue.State = state
		if len(members) > 1 {
			schedulerState = sharedState{state}
		}
		r.deliverers[id] = deliver.Start(deliver.Config{
			Self: id, Host: "m.test", Queue: queue.NewSchedule(id, schedulerState, func([]mail.ID) {}, nil),
			Source: r, Reporter: reporter{r, id}, Uploader: r, Lease: r,
			Transports: map[string]deliver.Transport{"smtps": transport, "lmtp": deadServer{}},
			NextHop:    transport.Hop, Members: func() int { return len(allMembers) },
			Now: r.now, Grace: func(mail.Time) mail.Time { return 0 }, Logger: hclog.NewNullLogger(),
		})
		t.Cleanup(func() {
			r.deliverers[id].Stop(context.Background())
			transport.Close()
		})
	}
	return r
}

// sharedState lets several schedulers use one state machine, by making them rescan.
type sharedState struct{ *admintest.Boundary }

func (sharedState) TakeScheduled(mail.MemberID) map[tables.Lane]mail.Time { return nil }

// deadServer stands in for the mailbox database's server.
type deadServer struct{}

func (deadServer) Deliver(_ context.Context, a *deliver.Attempt) []deliver.RecipientResult {
	return slices.Repeat([]deliver.RecipientResult{{Reply: *mail.Replyf(451, "4.4.1", "unreachable"), Down: true}}, len(a.Recipients))
}

type reporter struct {
	*relay
	member mail.MemberID
}

func (r reporter) Report(_ context.Context, reports []mail.AttemptResult) error {
	r.commit(command.KindReport, command.Report{Member: r.member, Reports: reports})
	return nil
}

func (r *relay) now() mail.Time { return admintest.Start.Add(time.Since(r.began)) }
func (r *relay) Valid() bool    { return true }
func (r *relay) RunID() uint64  { return 1 }

func (r *relay) commit(kind command.Kind, body any) command.Result {
	r.lock.Lock()
	defer r.lock.Unlock()
	r.state.Now = r.now()
	result, _ := r.state.Propose(context.Background(), kind, body)
	if result.Rejected != nil {
		r.t.Errorf("entry of kind %d: %v", kind, result.Rejected)
	}
	return result
}

type content struct{ *bytes.Reader }

func (content) Close() error { return nil }

func (r *relay) Open(id mail.ContentID) (io.ReadSeekCloser, error) {
	r.lock.Lock()
	defer r.lock.Unlock()
	return content{bytes.NewReader(r.contents[id])}, nil
}

func (r *relay) Upload(_ context.Context, text io.Reader) (mail.Content, []mail.MemberID, error) {
	b, err := io.ReadAll(text)
	r.lock.Lock()
	defer r.lock.Unlock()
	c := mail.Content{Size: int64(len(b)), Sum: 7, NotAfter: r.now().Add(10 * time.Minute)}
	binary.BigEndian.PutUint64(c.ID[8:], uint64(len(r.contents)+1))
	r.contents[c.ID] = b
	return c, allMembers, err
}

// message is one that the relay has accepted. Its subject and body are unique.
type message struct {
	id                        mail.ID
	sender, to, subject, body string
}

// send accepts a message from one of our own clients, for a new recipient. The
// members take turns.
func (r *relay) send(sender string, changes ...func(*mail.Submission)) message {
	r.sent++
	m := message{sender: sender, subject: fmt.Sprintf("subject-%d.", r.sent), body: fmt.Sprintf("body-%d.", r.sent)}
	s := mail.Submission{
		Primary:  allMembers[r.sent%len(r.deliverers)],
		Envelope: mail.Envelope{ReversePath: sender, Recipients: []string{fmt.Sprintf("customer%d@far.test", r.sent)}, Relay: true},
		Trace:    mail.Trace{User: "app", Client: mail.Client{Kind: mail.UserClient, Name: "app"}},
	}
	for _, change := range changes {
		change(&s)
	}

	// A change can put words for the provider's filters in the subject.
	text := fmt.Sprintf("Subject: %s\r\n\r\n%s %s\r\n", m.subject, m.body, s.Fields.Subject)
	s.Fields.Subject = m.subject
	s.Content, s.Holders, _ = r.Upload(r.t.Context(), strings.NewReader(text))
	m.to, m.id = s.Envelope.Recipients[0], r.commit(command.KindAccept, command.Accept{Submission: s}).ID
	synctest.Sleep(50 * time.Millisecond) // the deliverers don't react to every change at once
	return m
}

func (r *relay) sendMany(n int, sender string, changes ...func(*mail.Submission)) (list []message) {
	for range n {
		list = append(list, r.send(sender, changes...))
	}
	return list
}

func to(recipients ...string) func(*mail.Submission) {
	return func(s *mail.Submission) { s.Envelope.Recipients = recipients }
}

func saying(text string) func(*mail.Submission) {
	return func(s *mail.Submission) { s.Fields.Subject = text }
}

func through(member mail.MemberID) func(*mail.Submission) {
	return func(s *mail.Submission) { s.Primary = member }
}

// withoutLogin makes a message come from relay-networks.
func withoutLogin(s *mail.Submission) {
	s.Trace = mail.Trace{Client: mail.Client{Kind: mail.TrustedClient, Name: "192.0.2.1"}}
}

// fromOutside makes a message one that a stranger's mail was forwarded as.
func fromOutside(s *mail.Submission) {
	s.Trace = mail.Trace{Client: mail.Client{Kind: mail.UntrustedClient, Name: "192.0.2.0/24"}}
}

// pass lets time pass, and proposes what the members and the leader would meanwhile.
func (r *relay) pass(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); {
		synctest.Sleep(min(9*time.Minute, time.Until(end))) // a longer gap would look like a loss of quorum
		r.commit(command.KindExpire, command.Limit{Rows: 100})

		v := r.state.View()
		for _, id := range allMembers {
			if delayed, _ := queue.DelayedMessages(v, id, mail.ID{}); len(delayed) > 0 {
				r.commit(command.KindDelays, command.Delays{IDs: delayed})
			}
		}
		for m := range v.Messages(mail.ID{}) {
			if m.Status == tables.StatusFinished {
				r.commit(command.KindDiscard, command.Discard{Member: m.Shadow, IDs: []mail.ID{m.ID}})
			}
		}
		v.Close()
	}
	synctest.Wait()
}

func (r *relay) status() api.Status {
	r.state.Reported = map[mail.MemberID]api.MemberReport{}
	for id, d := range r.deliverers {
		own := api.MemberReport{Out: report.Outflows(d.Destinations(), time.Time{}), Bouncing: report.BounceRuns(r.state, d.BounceRuns())}
		own.Unusable = report.UnusableDestinations(r.state, id, d.Destinations(), time.Time{})
		r.state.Reported[id] = own
	}
	r.state.Member.Unusable = r.state.Reported[admintest.M1].Unusable

	v := r.state.View()
	defer v.Close()
	return (&status.Reporter{State: r.state, Host: r.state, CA: r.state}).Status(r.t.Context(), v)
}

// warnings returns the status's reasons that concern outgoing mail, one per line.
func (r *relay) warnings() string {
	return strings.Join(slices.DeleteFunc(r.status().Reasons, func(reason string) bool {
		return !strings.Contains(reason, "provider.test") && !strings.Contains(reason, unreturnedText)
	}), "\n")
}

const unreturnedText = "senders were not notified"

// wantWarning checks that a warning contains text, or that there is none if text is empty.
func (r *relay) wantWarning(text string) {
	r.t.Helper()
	if got := r.warnings(); !strings.Contains(got, text) || text == "" && got != "" {
		r.t.Errorf("after %s: got the warnings %q, want %q", time.Since(r.began), got, text)
	}
}

// fate is what has become of a message.
type fate string

const (
	delivered fate = "delivered"
	returned  fate = "returned"
	queued    fate = "queued"
	kept      fate = "failed, but still stored"
	lost      fate = "lost"
)

func (r *relay) fateOf(m message) fate {
	v := r.state.View()
	defer v.Close()
	row, exists := v.Message(m.id)
	isBounce := func(x received) bool { return strings.Contains(x.text, "Action: failed") }
	switch {
	case len(r.find(m.to, m.body)) > 0:
		return delivered
	case slices.ContainsFunc(r.find(m.sender, m.subject), isBounce):
		return returned
	case !exists:
		return lost
	case row.Active():
		return queued
	}
	return kept
}

func (r *relay) wantFate(want fate, messages ...message) {
	r.t.Helper()
	for _, m := range messages {
		if got := r.fateOf(m); got != want {
			r.t.Errorf("after %s: %s from %s to %s is %s, want %s", time.Since(r.began), m.subject, m.sender, m.to, got, want)
		}
	}
}
