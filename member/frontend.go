package member

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"mailraft/cluster/enroll"
	"mailraft/cluster/link"
	"mailraft/cluster/pki"
	"mailraft/cluster/port"
	"mailraft/frontend/protocol"
	"mailraft/internal/mail"
	"mailraft/resubmit"
	"mailraft/smtpd"
	"mailraft/smtpd/milter"
)

// serveFrontends answers the requests of front ends, and accepts the SMTP sessions
// that they hand over.
func (m *Member) serveFrontends() {
	m.work.Go(func() {
		m.logServeError("front ends", link.Serve(m.ctx, m.port.Listener(port.Front), m.handleFrontend))
	})
	m.work.Go(func() {
		m.logServeError("handed over SMTP", m.smtp.ServeHandedOver(m.port.Listener(port.SMTP), m.filtersFor))
	})
}

func (m *Member) filtersFor(r smtpd.Role) []*milter.Filter {
	return m.cfg.SMTP.FiltersFor(r, m.milters)
}

// handleFrontend answers requests from front ends. The only changes that a front end
// can make are to its own certificate and to submissions that it names.
func (m *Member) handleFrontend(ctx context.Context, peer pki.Identity, kind byte, body []byte) ([]byte, error) {
	var answer any
	var err error
	switch kind {
	case protocol.KindState:
		answer, err = decodeAndCall(body, func(f protocol.Frontend) (protocol.State, error) {
			m.frontends.record(peer.Name, f.Problems)
			return m.frontendState(peer), nil
		})
	case protocol.KindRenew:
		answer, err = decodeAndCall(body, func(r enroll.RenewRequest) (enroll.Renewal, error) { return m.authority.Renew(ctx, peer, r.CSR) })
	case protocol.KindTrust:
		answer, err = decodeAndCall(body, func(t enroll.Trust) (struct{}, error) { return struct{}{}, m.authority.RecordTrust(ctx, peer, t) })
	case protocol.KindFate:
		answer, err = decodeAndCall(body, func(r protocol.FateRequest) (protocol.Fate, error) { return m.settleSubmission(ctx, r.Submission) })
	case protocol.KindRejected:
		answer, err = decodeAndCall(body, func(r protocol.Rejections) (struct{}, error) { m.recordRejections(r); return struct{}{}, nil })
	default:
		return nil, mail.Replyf(502, "5.5.1", "unknown request %d", kind)
	}
	if err != nil {
		return nil, err
	}
	return json.Marshal(answer)
}

// frontendProblems has the problems that the front ends have reported last.
type frontendProblems struct {
	mu      sync.Mutex
	reports map[string]frontendReport // by the name of the front end
}

type frontendReport struct {
	at       time.Time
	problems []string
}

// reportLife is how long a report counts. Front ends send one every second.
const reportLife = 10 * time.Second

func (f *frontendProblems) record(name string, problems []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.reports == nil {
		f.reports = map[string]frontendReport{}
	}
	f.reports[name] = frontendReport{time.Now(), problems}
}

// list returns the problems of the front ends that are connected.
func (f *frontendProblems) list() (list []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(f.reports)) {
		r := f.reports[name]
		if time.Since(r.at) > reportLife {
			delete(f.reports, name)
			continue
		}
		for _, text := range r.problems {
			list = append(list, "front end "+name+": "+text)
		}
	}
	return list
}

// decodeAndCall decodes a request, calls f with it, and returns the result.
func decodeAndCall[Q, A any](body []byte, f func(Q) (A, error)) (a A, err error) {
	var q Q
	if err := json.Unmarshal(body, &q); err != nil {
		return a, mail.Replyf(501, "5.5.4", "malformed request")
	}
	return f(q)
}

func (m *Member) frontendState(peer pki.Identity) protocol.State {
	s := m.fsm.Settings()
	b := &s.Boundary
	st := protocol.State{
		Member:  m.id.Name,
		Site:    m.cfg.Site,
		Version: Version,
		Open:    m.smtp.Counts().Transactions,
		SizeMax: s.Params.MessageSizeMax,
		CAs:     []string{pki.Pin(b.CA)},
	}
	if b.Rotation != nil {
		st.CAs = append(st.CAs, pki.Pin(b.Rotation.CA))
		v := m.fsm.View()
		f, _ := v.Peer(peer.Name)
		v.Close()
		st.Behind = f.BehindCA(b.Rotation.Next(), b.Rotation.Pin)
	}
	if err := m.queue.Ready(); err != nil && !errors.As(err, &st.Refusal) {
		st.Refusal = mail.Replyf(451, "4.3.0", "this server accepts no mail now; try another server")
	}
	st.Full = m.Pressure().Level >= resubmit.High
	for _, o := range s.Members {
		if o.Retired == 0 {
			st.Members = append(st.Members, o.Addr)
		}
	}
	return st
}

// settleSubmission returns whether a submission was accepted, or withdraws it. If the
// result is not known in time, the front end answers its client with 4xx.
func (m *Member) settleSubmission(ctx context.Context, id mail.ContentID) (protocol.Fate, error) {
	a, err := m.queue.Withdraw(ctx, id)
	if err != nil {
		return protocol.Fate{}, mail.Replyf(451, "4.4.0", "what became of the message is not known yet")
	}
	return protocol.Fate{ID: a.ID, Refusal: a.Refused}, nil
}
