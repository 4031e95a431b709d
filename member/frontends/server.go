// Package frontends answers the requests that front ends send to this member (package frontend/protocol).
// A front end is a server without a queue. It faces the SMTP clients, and passes their mail to a member.
//
// The only changes that a front end can make are to its own certificate, to submissions that it names, and
// to the records of rejected mail.
package frontends

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"sync"

	"mailraft/cluster"
	"mailraft/cluster/enroll"
	"mailraft/cluster/link"
	"mailraft/cluster/pki"
	"mailraft/frontend/protocol"
	"mailraft/fsm"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/member/boundary"
	"mailraft/member/queue"
	"mailraft/member/tracker"
	"mailraft/resubmit"
)

// Server answers the requests of front ends.
type Server struct {
	Name         string // of this member
	Site         string
	Version      string
	State        *fsm.FSM
	Queue        *queue.Queue
	Authority    *boundary.Authority
	Tracker      *tracker.Tracker
	Transactions func() int // counts the SMTP transactions in progress

	Problems Problems

	decoding sync.Mutex // held while a large request is answered
}

// smallRequestMax protects the memory of the member, because a decoded request can be a hundred times as large as its
// bytes. Larger requests are answered one at a time. They are reports of rejected mail, which a front end repeats if refused.
const smallRequestMax = 8 << 10

// Handler returns the handler for all requests of front ends.
func (s *Server) Handler() link.Handler {
	mux := link.Mux{}
	protocol.StateMethod.Handle(mux, s.describeMember)
	protocol.RenewMethod.Handle(mux, s.renewCertificate)
	protocol.TrustMethod.Handle(mux, s.recordTrust)
	protocol.FateMethod.Handle(mux, s.settleSubmission)
	protocol.RejectedMethod.Handle(mux, s.recordRejections)
	return func(ctx context.Context, peer pki.Identity, kind byte, body []byte) ([]byte, error) {
		if len(body) > smallRequestMax {
			if !s.decoding.TryLock() {
				return nil, mail.Replyf(451, "4.3.2", "another large request is being answered; try again")
			}
			defer s.decoding.Unlock()
		}
		return mux.Serve(ctx, peer, kind, body)
	}
}

func (s *Server) renewCertificate(ctx context.Context, peer pki.Identity, r enroll.RenewRequest) (enroll.Renewal, error) {
	return s.Authority.Renew(ctx, peer, r.CSR)
}

func (s *Server) recordTrust(ctx context.Context, peer pki.Identity, t enroll.Trust) (link.None, error) {
	return link.None{}, s.Authority.RecordTrust(ctx, peer, t)
}

// describeMember notes the problems of a front end, and returns what the front end needs to choose a member.
func (s *Server) describeMember(_ context.Context, peer pki.Identity, self protocol.Frontend) (protocol.State, error) {
	s.Problems.record(peer.Name, self.Problems)
	settings := s.State.Settings()
	b := &settings.Boundary
	st := protocol.State{
		Member:  s.Name,
		Site:    s.Site,
		Version: s.Version,
		Open:    s.Transactions(),
		SizeMax: settings.Params.MessageSizeMax,
		CAs:     []string{pki.Pin(b.CA)},
	}
	if b.Rotation != nil {
		st.CAs = append(st.CAs, pki.Pin(b.Rotation.CA))
		v := s.State.View()
		f, _ := v.Peer(peer.Name)
		v.Close()
		st.Behind = f.BehindCA(b.Rotation.Next(), b.Rotation.Pin)
	}
	if err := s.Queue.Ready(); err != nil && !errors.As(err, &st.Refusal) {
		st.Refusal = mail.Replyf(451, "4.3.0", "this server accepts no mail now; try another server")
	}
	st.Full = s.Queue.Pressure().Level >= resubmit.High
	for _, o := range settings.Members {
		if o.Retired == 0 && !o.Witness {
			st.Members = append(st.Members, o.Addr)
		}
	}
	return st, nil
}

// settleSubmission answers a front end that has sent a message to a member, and has not received the result. It
// returns whether the message was accepted. If not, it withdraws the submission, so that the message cannot be
// accepted later. If the result is not known in time, the front end answers its client with 4xx.
func (s *Server) settleSubmission(ctx context.Context, _ pki.Identity, r protocol.FateRequest) (protocol.Fate, error) {
	a, err := s.Queue.Withdraw(ctx, r.Submission)
	if err != nil {
		return protocol.Fate{}, mail.Replyf(451, "4.4.0", "what became of the message is not known yet")
	}
	return protocol.Fate{ID: a.ID, Refusal: a.Refused}, nil
}

// recordRejections records mail that a front end has rejected. A witness refuses, so that the front end tries another
// member. A front end knows a witness only if its configuration has the address.
func (s *Server) recordRejections(_ context.Context, _ pki.Identity, report protocol.Rejections) (link.None, error) {
	if _, hasShard := s.Tracker.Shard(); !hasShard {
		return link.None{}, mail.Replyf(451, "4.3.2", "this member keeps no tracking records")
	}
	s.Tracker.Reject(mail.At(cluster.WallTime()), readRejections(report)...)
	return link.None{}, nil
}

// readRejections returns the items of a report. It limits their number and their texts, because they stay in memory for an hour.
func readRejections(report protocol.Rejections) (all []tracker.Rejection) {
	for _, r := range report.Items[:min(len(report.Items), protocol.RejectionsMax)] {
		for _, text := range []*string{&r.Client, &r.User, &r.Session, &r.Sender, &r.Recipient, &r.Reply} {
			*text = strings.Clone(tables.Short(*text)) // without a copy, the records would keep the long text in memory
		}
		all = append(all, tracker.Rejection{
			Client:   mail.Trace{Address: cmp.Or(r.Client, tracker.OtherClients), User: r.User, Session: r.Session},
			Envelope: mail.Envelope{ReversePath: r.Sender, Recipients: []string{r.Recipient}},
			Reply:    r.Reply,
			Attempts: r.Attempts,
		})
	}
	return all
}
