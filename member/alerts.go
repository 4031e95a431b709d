package member

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"mailraft/admin"
	"mailraft/admin/api"
	"mailraft/deliver"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/member/alert"
	"mailraft/member/queue"

	"github.com/emersion/go-msgauth/dkim"
)

// openAlerts prepares the alerts about the health that s reports.
func (m *Member) openAlerts(s *admin.Server) {
	m.alerter = alert.New(alert.Config{Self: m.id.ID, Hostname: m.cfg.Hostname, Command: m.cfg.AlertCommand, File: m.cfg.Path("alert.json"),
		Address:    func() string { return m.fsm.Settings().Params.AlertAddress },
		Leader:     func() mail.MemberID { leader, _ := m.node.Leader(); return leader },
		Status:     s.Status,
		Failovers:  s.Failovers,
		LastAlerts: m.lastAlerts, Send: m.sendDirectly, Logger: m.log.Named("alert")})
}

// observeInterval is the precision of the times in the answers of the status.
const observeInterval = 10 * time.Second

// observeStatus evaluates the status regularly, because the status notices a changed answer only then.
func (m *Member) observeStatus() {
	for m.pause(observeInterval) {
		m.alerter.Status(m.ctx)
	}
}

// lastAlerts returns the last alerts that the members know.
func (m *Member) lastAlerts(ctx context.Context) (list []api.Alert) {
	for _, r := range m.collectReports(ctx, m.describeSelf()) {
		list = append(list, r.Alert)
	}
	return list
}

// membersMax limits to how many members of a group an alert is sent.
const membersMax = 100

// sendDirectly delivers a mail without the queue, so it also works without a quorum. It returns
// the replies of the servers.
func (m *Member) sendDirectly(ctx context.Context, to string, text []byte) (string, error) {
	v := m.fsm.View()
	resolved, _ := directory.Resolve(v, []string{to}, true, membersMax)
	jobs := map[mail.QueueKey]*deliver.Attempt{}
	var replies []string
	var errs []error
	signed := m.sign(text)
	for _, r := range resolved {
		key := mail.QueueRelay.Key(r.NextHop)
		switch r.Kind {
		case directory.Failed:
			errs = append(errs, fmt.Errorf("%s: %w", r.Address, r.Reply))
			continue
		case directory.ToMailbox:
			key = mail.QueueDatabase.Key(r.Database)
		}
		if jobs[key] == nil {
			destination, ok := queue.ResolveDestination(v, key)
			if !ok {
				errs = append(errs, fmt.Errorf("%s: database %s has no active copy", r.Address, r.Database))
				continue
			}
			jobs[key] = m.newDirectAttempt(destination, to, signed)
		}
		jobs[key].Recipients = append(jobs[key].Recipients, deliver.Recipient{Index: len(jobs[key].Recipients), Address: r.Address, Original: to})
	}
	v.Close()
	for _, a := range jobs {
		scheme, _, _ := strings.Cut(a.Destination.Addr, ":")
		for i, answer := range m.transports[scheme].Deliver(ctx, a) {
			reply := fmt.Sprintf("%s, %s: %s", a.Recipients[i].Address, a.Destination.Addr, &answer.Reply)
			if answer.Reply.Code/100 == 2 {
				replies = append(replies, reply)
			} else {
				errs = append(errs, errors.New(reply))
			}
		}
	}
	slices.Sort(replies)
	return strings.Join(replies, "; "), errors.Join(errs...)
}

// newDirectAttempt returns an attempt to deliver a mail that is not in the queue.
func (m *Member) newDirectAttempt(to deliver.Destination, address string, text []byte) *deliver.Attempt {
	now := mail.At(time.Now())
	return &deliver.Attempt{
		Job: deliver.Job{ID: mail.NewID(now, 0, 0), Content: mail.Content{Size: int64(len(text))}, Accepted: now, Expires: now, Destination: to, All: []string{address},
			Trace: mail.Trace{Helo: m.cfg.Hostname, Address: "127.0.0.1", By: m.cfg.Hostname, Protocol: "local"}},
		Open:  func() (io.ReadSeekCloser, error) { return textReader{bytes.NewReader(text)}, nil },
		Final: func() error { return nil },
		Last:  true,
	}
}

type textReader struct{ *bytes.Reader }

func (textReader) Close() error { return nil }

// sign adds a DKIM signature if there is a key. Without one, the mail is sent unsigned.
func (m *Member) sign(text []byte) []byte {
	key, err := m.cfg.SigningKey()
	if key == nil || err != nil {
		return text // findFaults reports the error
	}
	var signed bytes.Buffer
	if err := dkim.Sign(&signed, bytes.NewReader(text), key); err != nil {
		m.log.Warn("cannot sign an alert, sending it without a DKIM signature", "error", err)
		return text
	}
	return signed.Bytes()
}
