package frontend

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"

	"mailraft/cluster/enroll"
	"mailraft/cluster/link"
	"mailraft/cluster/pki"
	"mailraft/frontend/protocol"
	"mailraft/internal/mail"
	"mailraft/smtpd"
)

// fakeBoundary keeps what the members of a boundary agree on: the outcome of each
// submission, and the accepted messages.
type fakeBoundary struct {
	mu       sync.Mutex
	outcomes map[mail.ContentID]protocol.Fate
	messages []message
	noQuorum bool // members cannot find out the outcome of a submission
}

type message struct {
	env   mail.Envelope
	trace mail.Trace
	text  string
}

func (b *fakeBoundary) set(change func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	change()
}

// settle returns the outcome of a submission. The first call decides it: the message is
// accepted, or never will be if m is nil.
func (b *fakeBoundary) settle(id mail.ContentID, m *message) protocol.Fate {
	b.mu.Lock()
	defer b.mu.Unlock()
	if outcome, ok := b.outcomes[id]; ok {
		return outcome
	}
	outcome := protocol.Fate{Refusal: mail.Replyf(451, "4.3.0", "withdrawn")}
	if m != nil {
		outcome = protocol.Fate{ID: mail.NewID(1, uint64(len(b.outcomes)+1), 0)}
		b.messages = append(b.messages, *m)
	}
	b.outcomes[id] = outcome
	return outcome
}

// takeMessages returns the messages accepted since the last call.
func (b *fakeBoundary) takeMessages() []message {
	b.mu.Lock()
	defer b.mu.Unlock()
	messages := b.messages
	b.messages = nil
	return messages
}

// takeOne returns the only message accepted since the last call.
func (b *fakeBoundary) takeOne(t *testing.T) message {
	t.Helper()
	messages := b.takeMessages()
	if len(messages) != 1 {
		t.Fatalf("the boundary has accepted %d messages, want 1", len(messages))
	}
	return messages[0]
}

// fakeMember is a real SMTP server with a fake queue and directory. It also answers the
// requests of the front end.
type fakeMember struct {
	name        string
	boundary    *fakeBoundary
	requestAddr net.Addr
	smtpAddr    net.Addr

	mu        sync.Mutex
	site      string
	open      int         // reported number of open transactions
	refusal   *mail.Reply // why it accepts no mail
	beginErr  error       // returned when a message begins
	commitErr error       // returned when a message ends
	hangs     bool        // requests are not answered
	begun     int         // messages

	rejected       []protocol.Rejection // as reported by the front end
	refusesReports bool

	// For the renewal of certificates.
	cas         [][]byte
	waitsForCAs bool
	trust       enroll.Trust // as reported by the front end
	renew       func(csr []byte) enroll.Renewal
}

func startFakeMember(t *testing.T, name string, b *fakeBoundary) *fakeMember {
	m := &fakeMember{name: name, boundary: b}
	server := smtpd.New(smtpd.Config{Hostname: name + ".example", Queue: m, Directory: m, Gate: m})
	listen := func() net.Listener {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		return l
	}
	requests, transactions := listen(), listen()
	m.requestAddr, m.smtpAddr = requests.Addr(), transactions.Addr()
	ctx, cancel := context.WithCancel(context.Background())
	go link.Serve(ctx, requests, m.handle)
	go server.ServeHandedOver(transactions, nil)
	t.Cleanup(func() { cancel(); server.Close() })
	return m
}

func (m *fakeMember) set(change func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	change()
}

// Ready implements smtpd.Gate.
func (m *fakeMember) Ready() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.refusal != nil {
		return m.refusal
	}
	return nil
}

// Verify implements smtpd.Directory. Mailboxes whose name begins with "no" do not exist.
func (m *fakeMember) Verify(_ context.Context, a mail.Address, relay bool, _ mail.Client) error {
	own := strings.EqualFold(a.Domain, "b1.example")
	switch {
	case own && strings.HasPrefix(a.Local, "no"):
		return mail.Replyf(550, "5.1.1", "no mailbox of this name")
	case own || relay:
		return nil
	}
	return mail.Replyf(550, "5.7.1", "relaying to %s is not permitted", a.Domain)
}

// Begin implements smtpd.Queue.
func (m *fakeMember) Begin(context.Context, mail.Client) (smtpd.Upload, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.beginErr != nil {
		return nil, m.beginErr
	}
	m.begun++
	u := &fakeUpload{member: m}
	copy(u.id[:], fmt.Sprintf("%s%12d", m.name, m.begun))
	return u, nil
}

// fakeUpload implements smtpd.Upload.
type fakeUpload struct {
	member *fakeMember
	id     mail.ContentID
	text   bytes.Buffer
}

func (u *fakeUpload) Submission() mail.ContentID  { return u.id }
func (u *fakeUpload) Write(p []byte) (int, error) { return u.text.Write(p) }
func (u *fakeUpload) Abort()                      {}

func (u *fakeUpload) Commit(_ context.Context, s mail.Submission) (mail.ID, error) {
	u.member.mu.Lock()
	err := u.member.commitErr
	u.member.mu.Unlock()
	if err != nil {
		return mail.ID{}, err
	}
	outcome := u.member.boundary.settle(u.id, &message{s.Envelope, s.Trace, u.text.String()})
	if outcome.Refusal != nil {
		return mail.ID{}, outcome.Refusal
	}
	return outcome.ID, nil
}

// handle answers a request of the front end.
func (m *fakeMember) handle(ctx context.Context, _ pki.Identity, kind byte, body []byte) ([]byte, error) {
	m.mu.Lock()
	hangs := m.hangs
	m.mu.Unlock()
	if hangs {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	switch kind {
	case protocol.StateMethod.Kind:
		return json.Marshal(m.state())
	case protocol.RejectedMethod.Kind:
		return answer(body, func(q protocol.Rejections) (any, error) {
			m.mu.Lock()
			defer m.mu.Unlock()
			if m.refusesReports {
				return nil, mail.Replyf(502, "5.5.1", "unknown")
			}
			m.rejected = append(m.rejected, q.Items...)
			return struct{}{}, nil
		})
	case protocol.TrustMethod.Kind:
		return answer(body, func(q enroll.Trust) (any, error) {
			m.set(func() { m.trust = q })
			return struct{}{}, nil
		})
	case protocol.RenewMethod.Kind:
		return answer(body, func(q enroll.RenewRequest) (any, error) {
			m.mu.Lock()
			defer m.mu.Unlock()
			return m.renew(q.CSR), nil
		})
	case protocol.FateMethod.Kind:
		return answer(body, func(q protocol.FateRequest) (any, error) {
			m.boundary.mu.Lock()
			noQuorum := m.boundary.noQuorum
			m.boundary.mu.Unlock()
			if noQuorum {
				return nil, mail.Replyf(451, "4.4.0", "no quorum")
			}
			return m.boundary.settle(q.Submission, nil), nil
		})
	}
	return nil, mail.Replyf(502, "5.5.1", "unknown")
}

func (m *fakeMember) state() protocol.State {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := protocol.State{Member: m.name, Site: m.site, Open: m.open, Refusal: m.refusal, SizeMax: 10 << 20, Behind: m.waitsForCAs}
	for _, ca := range m.cas {
		s.CAs = append(s.CAs, pki.Pin(ca))
	}
	return s
}

// answer decodes a request, and encodes the result of f.
func answer[Q any](body []byte, f func(Q) (any, error)) ([]byte, error) {
	var q Q
	if err := json.Unmarshal(body, &q); err != nil {
		return nil, err
	}
	a, err := f(q)
	if err != nil {
		return nil, err
	}
	return json.Marshal(a)
}
