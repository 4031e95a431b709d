package tables

import (
	"iter"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// A smart host counts as rejecting all mail once a RejectionRun has
// MinAccountRejections recipients that clearly point to our account, or
// MinRejections of any kind. The second is higher because a newsletter can have
// several unknown recipients in a row. Members blame at most one recipient of
// each message.
const (
	MinAccountRejections = 3
	MinRejections        = 10
)

// RejectionRun records a smart host's rejections since it last accepted mail
// from any member. Mail with the null sender neither extends nor ends it.
type RejectionRun struct {
	NextHop directory.Addr `cbor:"1,keyasint"` // normalized by directory.Addr.Key
	Since   mail.Time      `cbor:"2,keyasint"` // first rejection
	Reply   mail.Reply     `cbor:"3,keyasint"` // latest rejection
	// Recipients lists the first MinRejections recipients, so that none is
	// counted twice.
	Recipients []RejectedRecipient `cbor:"4,keyasint,omitempty"`
	Account    int                 `cbor:"5,keyasint,omitempty"` // how many had mail.BlameAccount, and weren't retries
}

// RejectedRecipient identifies one recipient of a message.
type RejectedRecipient struct {
	ID    mail.ID `cbor:"1,keyasint"`
	Index int     `cbor:"2,keyasint"`
}

// RejectsAll reports whether the run is long enough to warn about.
func (r *RejectionRun) RejectsAll() bool {
	return r.Account >= MinAccountRejections || len(r.Recipients) >= MinRejections
}

func rejectionsKey(nextHop directory.Addr) Key { return Tab(tabRejections).Text(string(nextHop.Key())) }

// RejectionRun returns a next hop's run, if it has one.
func (t Tables) RejectionRun(nextHop directory.Addr) (RejectionRun, bool) {
	return load[RejectionRun](t, rejectionsKey(nextHop))
}

// RejectionRuns iterates over the runs, including those of next hops that are
// no longer used.
func (t Tables) RejectionRuns() iter.Seq[RejectionRun] {
	return Rows[RejectionRun](t, Tab(tabRejections))
}

// PutRejectionRun writes r.
func (t *Tx) PutRejectionRun(r RejectionRun) { t.Put(rejectionsKey(r.NextHop), r) }

// DeleteRejectionRun deletes a next hop's run.
func (t *Tx) DeleteRejectionRun(nextHop directory.Addr) { t.Delete(rejectionsKey(nextHop)) }
