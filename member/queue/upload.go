package queue

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"time"

	"mailraft/cluster"
	"mailraft/cluster/replica"
	"mailraft/fsm/command"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/resubmit"
	"mailraft/smtpd"
)

// This file accepts a message in two steps. First its content is uploaded to enough members (holders.go), outside
// of the Raft log. Then a small Accept command goes through the log. The client gets 250 only after both steps. If
// the result of the command is unknown, the client gets 4xx, and the submission is withdrawn to avoid a duplicate.
//
// A submission is one such attempt, and has the ID of its content. The holders are the members that have stored the
// content. Back pressure means that disk space or memory is short, or the queue is too long.

// notAfterTime is how long an Accept command may still be applied after its content
// was uploaded. It is measured in state machine time, from what this member has
// applied (fsm/DESIGN.md).
const notAfterTime = 10 * time.Minute

// withdrawTime is how long withdrawLater keeps trying. After that, the submission has
// passed its not-after time and can no longer be accepted, even if state machine time
// runs at half speed (cluster/DESIGN.md).
const withdrawTime = 2*notAfterTime + time.Minute

// Begin implements smtpd.Queue. It rejects new mail while back pressure is high, or if space is lacking.
// Reports to senders are still accepted, because they use beginUpload.
func (q *Queue) Begin(_ context.Context, client mail.Client) (smtpd.Upload, error) {
	if err := q.checkPressure(); err != nil {
		return nil, err
	}
	if err := q.checkSpace(client); err != nil {
		return nil, err
	}
	if q.Replica.LacksRoom() {
		return nil, reply.NoRoom.Reply()
	}
	u, err := q.beginUpload()
	if err != nil {
		return nil, err
	}
	u.client = client
	return u, nil
}

// checkPressure returns the SMTP reply for a resource that is short, or nil.
func (q *Queue) checkPressure() error {
	if r, _ := q.Pressure().Worst(); r.Level >= resubmit.High {
		return q.shortageReply(r.Name)
	}
	return nil
}

// shortageReply returns the SMTP reply for a resource that is short: "disk", "memory"
// or "queue".
func (q *Queue) shortageReply(resource string) *mail.Reply {
	what := map[string]*reply.Entry{
		resubmit.Disk:   reply.DiskFull,
		resubmit.Memory: reply.MemoryLow,
		resubmit.Queue:  reply.QueueFull,
	}
	return what[resource].Reply(q.Hostname)
}

// beginUpload starts an upload without checking back pressure.
func (q *Queue) beginUpload() (*upload, error) {
	id, err := mail.NewContentID(cluster.WallNow(), rand.Reader)
	if err != nil {
		return nil, err
	}
	u, err := q.Replica.Begin(id)
	if errors.Is(err, replica.ErrFull) {
		return nil, q.shortageReply(resubmit.Disk)
	}
	if err != nil {
		return nil, fmt.Errorf("begin upload: %w", err)
	}
	return &upload{q: q, id: id, u: u}, nil
}

// upload is one message that is being received.
type upload struct {
	q    *Queue
	id   mail.ContentID
	u    *replica.Upload
	size int64 // bytes written so far

	client            mail.Client // is charged for the space, see space.go; zero for notices and salvaged mail, which never wait
	received, charged int64       // bytes
}

// Submission returns the ID under which the state machine knows this submission. The
// simulation uses it to find out what became of the message.
func (u *upload) Submission() mail.ContentID { return u.id }

// Write implements smtpd.Upload.
func (u *upload) Write(p []byte) (int, error) {
	if err := u.Charge(len(p)); err != nil {
		return 0, err
	}
	n, err := u.u.Write(p)
	u.size += int64(n)
	if err = u.q.uploadError(err); err != nil {
		u.q.countResult(err) // the message does not reach Commit
	}
	return n, err
}

// Abort implements smtpd.Upload.
func (u *upload) Abort() {
	u.setCharge(0)
	u.u.Abort()
}

// storeContent ends the content. When it returns without an error, enough members
// have written the content to disk.
func (u *upload) storeContent(ctx context.Context) (mail.Content, []mail.MemberID, error) {
	_, now := u.q.State.Applied()
	c, holders, err := u.u.Close(ctx, now.Add(notAfterTime))
	return c, holders, u.q.uploadError(err)
}

// Commit implements smtpd.Upload. It stores the content on enough members first, and then
// proposes the command that accepts the message. It returns an ID only if the state
// machine has accepted the message.
func (u *upload) Commit(ctx context.Context, s mail.Submission) (id mail.ID, err error) {
	return u.commit(ctx, command.Accept{Submission: s})
}

func (u *upload) commit(ctx context.Context, accept command.Accept) (id mail.ID, err error) {
	defer u.setCharge(0)
	done := u.q.results.wait(time.Now())
	defer done()
	defer func() { u.q.countResult(err) }()

	ctx, cancel := context.WithTimeout(ctx, u.q.State.Settings().Params.CommitTimeout+replica.ResendTime(u.size))
	defer cancel()
	c, holders, err := u.storeContent(ctx)
	if err != nil {
		return mail.ID{}, err
	}

	accept.Submission.Content = c
	accept.Submission.Primary = u.q.Self
	accept.Submission.Holders = holders
	a, err := u.q.Proposer.Propose(ctx, command.KindAccept, accept)
	if noQuorum, ok := errors.AsType[*cluster.NoQuorumError](err); ok {
		if noQuorum.Unknown {
			u.q.withdrawLater(u.id)
		}
		return mail.ID{}, reply.CommitTimeout.Reply()
	}
	if err != nil {
		return mail.ID{}, fmt.Errorf("accept: %w", err)
	}
	if a.Refused != nil {
		return mail.ID{}, a.Refused
	}
	return a.ID, nil
}

// uploadError returns the SMTP reply for an error of content replication.
func (q *Queue) uploadError(err error) error {
	var few *replica.NoMajority
	switch {
	case err == nil:
		return nil
	case errors.Is(err, replica.ErrFull):
		return q.shortageReply(resubmit.Disk)
	case errors.Is(err, replica.ErrNoMajority) && !q.Lease.Valid():
		return reply.NoQuorum.Reply()
	// Enough members have the content, but none of them can be the shadow server, which takes over if this member fails.
	case errors.As(err, &few) && hasEnoughHolders(q.State.Settings(), q.Self, few.Holders):
		return reply.NoShadow.Reply() // the state machine would reject the message for the same reason
	case errors.Is(err, replica.ErrNoMajority):
		return reply.NoMajority.Reply()
	}
	return fmt.Errorf("store content: %w", err)
}

// withdrawLater withdraws a submission in the background. Its client was answered 4xx
// although the Accept command may still be applied. The client will send the message
// again, so accepting both would deliver it twice.
func (q *Queue) withdrawLater(id mail.ContentID) {
	q.withdrawals.Add(1)
	q.Go(func() {
		ctx, cancel := context.WithTimeout(q.ctx, withdrawTime)
		defer cancel()
		a, err := q.Proposer.Propose(ctx, command.KindWithdraw, command.Withdraw{Content: id})
		if err == nil && !a.ID.IsZero() {
			q.tooLate.Add(1)
			q.Logger.Warn("message accepted after the client was told to retry; it may be delivered twice",
				"id", a.ID.String())
		}
	})
}

// Salvage accepts a message that "mailraft salvage" has read from a data directory that is out of use. It
// returns an error if the content does not have the size that the command names.
func (q *Queue) Salvage(ctx context.Context, c command.Accept, content io.Reader) (mail.ID, error) {
	if err := q.checkPressure(); err != nil {
		return mail.ID{}, err
	}
	u, err := q.beginUpload()
	if err != nil {
		return mail.ID{}, err
	}
	n, err := io.Copy(u, content)
	if err == nil && n != c.Submission.Content.Size {
		err = fmt.Errorf("received %d of %d bytes", n, c.Submission.Content.Size)
	}
	if err != nil {
		u.Abort()
		return mail.ID{}, fmt.Errorf("upload: %w", err)
	}
	return u.commit(ctx, c)
}

// Upload implements deliver.Uploader. It stores the content of a report to a sender.
func (q *Queue) Upload(ctx context.Context, r io.Reader) (mail.Content, []mail.MemberID, error) {
	u, err := q.beginUpload()
	if err != nil {
		return mail.Content{}, nil, err
	}
	defer u.setCharge(0)
	if _, err := io.Copy(u, r); err != nil {
		u.Abort()
		return mail.Content{}, nil, fmt.Errorf("upload: %w", err)
	}
	return u.storeContent(ctx)
}
