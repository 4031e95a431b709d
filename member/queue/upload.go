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
	"mailraft/internal/pressure"
	"mailraft/smtpd"
)

// A message is accepted in two steps. First, its content is replicated to
// enough members (see holders.go), bypassing the Raft log. Then a small Accept
// command is committed through the log. The client only gets a 250 reply once
// both have succeeded.
//
// Each attempt to hand us a message is called a submission, and is identified
// by its content ID. If the Accept command's outcome is unknown, the client
// gets a 4xx reply and we withdraw the submission, so that the client's retry
// doesn't create a duplicate.

// acceptWindow is how long an Accept command remains valid after its content is
// uploaded. It's measured in state machine time (the timestamps on log
// entries), starting from the last entry that this member applied. See
// fsm/DESIGN.md.
const acceptWindow = 10 * time.Minute

// withdrawTimeout is how long withdrawLater waits for a quorum. After that, the
// Accept command is no longer valid anyway. We allow twice acceptWindow,
// because state machine time runs at half speed while it's ahead of the
// members' clocks (see cluster/DESIGN.md).
const withdrawTimeout = 2*acceptWindow + time.Minute

// Begin starts receiving a message from client. It implements smtpd.Queue.
//
// It returns a temporary SMTP reply if back pressure is high, if the client has
// exceeded its share of the disk, or if the other members are out of space.
// DSNs bypass these checks by using [Queue.Upload].
func (q *Queue) Begin(_ context.Context, client mail.Client) (smtpd.Upload, error) {
	if err := q.checkPressure(); err != nil {
		return nil, err
	}
	if err := q.checkSpace(client); err != nil {
		return nil, err
	}
	if q.Replica.PeersOutOfSpace() {
		return nil, reply.NoSpace.Reply()
	}
	u, err := q.beginUpload()
	if err != nil {
		return nil, err
	}
	u.client = client
	return u, nil
}

// checkPressure returns an SMTP reply if back pressure is high, and nil
// otherwise. Package resubmit defines the levels and resource names, because
// back pressure also pauses resubmission.
func (q *Queue) checkPressure() error {
	if r, _ := q.Pressure().Worst(); r.Level >= pressure.High {
		return q.shortageReply(r.Name)
	}
	return nil
}

// shortageReply returns the SMTP reply for an exhausted resource, which must be
// "disk", "memory" or "queue".
func (q *Queue) shortageReply(resource string) *mail.Reply {
	replies := map[string]*reply.Entry{
		pressure.Disk:   reply.DiskFull,
		pressure.Memory: reply.MemoryLow,
		pressure.Queue:  reply.QueueFull,
	}
	return replies[resource].Reply(q.Hostname)
}

// beginUpload starts an upload without checking back pressure.
func (q *Queue) beginUpload() (*upload, error) {
	id, err := mail.NewContentID(cluster.WallNow(), rand.Reader)
	if err != nil {
		return nil, err
	}
	u, err := q.Replica.Begin(id)
	if errors.Is(err, replica.ErrFull) {
		return nil, q.shortageReply(pressure.Disk)
	}
	if err != nil {
		return nil, fmt.Errorf("begin upload: %w", err)
	}
	return &upload{q: q, id: id, content: u}, nil
}

// upload is a message being received. It implements smtpd.Upload.
type upload struct {
	q       *Queue
	id      mail.ContentID
	content *replica.Upload
	size    int64 // bytes of content written so far

	// Until it's committed or aborted, the upload counts toward client's share of
	// the disk. DSNs and salvaged mail are counted under the zero client, which
	// has no limit.
	client mail.Client
	// received is the number of bytes passed to Charge. It can exceed size,
	// because the SMTP server also charges for the copy that it spools for mail
	// filters. charged is how many of them have been added to the client's
	// share, which happens in steps of chargeStep.
	received, charged int64
}

// Submission returns the ID that identifies this submission to the state
// machine. The simulator uses it to look up the message's outcome.
func (u *upload) Submission() mail.ContentID { return u.id }

func (u *upload) Write(p []byte) (int, error) {
	if err := u.Charge(len(p)); err != nil {
		return 0, err
	}
	n, err := u.content.Write(p)
	u.size += int64(n)
	if err = u.q.uploadError(err); err != nil {
		u.q.recordOutcome(err) // this message won't reach Commit, so add it to the statistics here
	}
	return n, err
}

func (u *upload) Abort() {
	u.setArrivingBytes(0)
	u.content.Abort()
}

// storeContent finishes the upload and waits until enough members have the
// content on disk. It returns the content's description and those members, its
// holders. They may delete the content after acceptWindow if no message refers
// to it.
func (u *upload) storeContent(ctx context.Context) (mail.Content, []mail.MemberID, error) {
	_, now := u.q.State.Applied()
	c, holders, err := u.content.Close(ctx, now.Add(acceptWindow))
	return c, holders, u.q.uploadError(err)
}

// Commit waits for the content to be replicated, then proposes the Accept
// command. It returns a queue ID only if the state machine accepted the
// message. It implements smtpd.Upload.
func (u *upload) Commit(ctx context.Context, s mail.Submission) (id mail.ID, err error) {
	return u.commit(ctx, command.Accept{Submission: s})
}

// commit implements Commit and Salvage. It fills in accept's content, its
// holders and its primary server (this member), and then proposes it.
func (u *upload) commit(ctx context.Context, accept command.Accept) (id mail.ID, err error) {
	defer u.setArrivingBytes(0)
	done := u.q.stats.beginCommitWait(time.Now())
	defer done()
	defer func() { u.q.recordOutcome(err) }()

	// ResendTime allows for sending the content to another member if one fails.
	ctx, cancel := context.WithTimeout(ctx, u.q.State.Settings().Params.CommitTimeout+replica.ResendTime(u.size))
	defer cancel()
	c, holders, err := u.storeContent(ctx)
	if err != nil {
		return mail.ID{}, err
	}

	accept.Submission.Content = c
	accept.Submission.Primary = u.q.Self
	accept.Submission.Holders = holders
	result, err := u.q.Proposer.Propose(ctx, command.KindAccept, accept)
	if noQuorum, ok := errors.AsType[*cluster.NoQuorumError](err); ok {
		// Unknown means that the command may still be committed. Otherwise, it
		// never will be, and there's nothing to withdraw.
		if noQuorum.Unknown {
			u.q.withdrawLater(u.id)
		}
		return mail.ID{}, reply.CommitTimeout.Reply()
	}
	if err != nil {
		return mail.ID{}, fmt.Errorf("accept: %w", err)
	}
	if result.Rejected != nil {
		return mail.ID{}, result.Rejected
	}
	return result.ID, nil
}

// uploadError translates a content replication error into an SMTP reply.
// Unrecognized errors are wrapped instead, and nil is returned unchanged.
func (q *Queue) uploadError(err error) error {
	var noMajority *replica.NoMajority
	switch {
	case err == nil:
		return nil
	case errors.Is(err, replica.ErrFull):
		return q.shortageReply(pressure.Disk)
	// Our lease from the leader has lapsed too, so we're probably cut off, and
	// the client should try another server.
	case errors.Is(err, replica.ErrNoMajority) && !q.Lease.Valid():
		return reply.NoQuorum.Reply()
	// Enough members have the content, but none of them can be the shadow server.
	case errors.As(err, &noMajority) && hasEnoughHolders(q.State.Settings(), q.Self, noMajority.Holders):
		return reply.NoShadow.Reply() // the state machine would reject it for the same reason
	case errors.Is(err, replica.ErrNoMajority):
		return reply.NoMajority.Reply()
	}
	return fmt.Errorf("store content: %w", err)
}

// withdrawLater withdraws a submission in the background. It's used when the
// client gets a 4xx reply but the Accept command might still be applied. The
// client will retry, so accepting this submission as well would deliver the
// message twice.
func (q *Queue) withdrawLater(id mail.ContentID) {
	q.withdrawals.Add(1)
	q.Go(func() {
		ctx, cancel := context.WithTimeout(q.ctx, withdrawTimeout)
		defer cancel()
		result, err := q.Proposer.Propose(ctx, command.KindWithdraw, command.Withdraw{Content: id})
		// Propose retries until it succeeds or ctx is done. A queue ID in the
		// result means that the Accept command got there first.
		if err == nil && !result.ID.IsZero() {
			q.lateWithdrawals.Add(1)
			q.Logger.Warn("message accepted after the client was told to retry; it may be delivered twice",
				"id", result.ID.String())
		}
	})
}

// Salvage enqueues a message that "mailraft salvage" recovered from a data
// directory that's no longer in use, and returns its queue ID. It fails if back
// pressure is high, or if the length of content doesn't match the size in c.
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

// Upload replicates a DSN's content and returns its description and holders. It
// ignores back pressure. It implements deliver.Uploader.
func (q *Queue) Upload(ctx context.Context, r io.Reader) (mail.Content, []mail.MemberID, error) {
	u, err := q.beginUpload()
	if err != nil {
		return mail.Content{}, nil, err
	}
	defer u.setArrivingBytes(0)
	if _, err := io.Copy(u, r); err != nil {
		u.Abort()
		return mail.Content{}, nil, fmt.Errorf("upload: %w", err)
	}
	return u.storeContent(ctx)
}
