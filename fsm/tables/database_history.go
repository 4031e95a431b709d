package tables

import (
	"strings"

	"mailraft/internal/mail"
)

// History shows operators what has happened to a mailbox database: how its copies (the mailbox servers
// that store it) have changed, and which copy became the active one when and why.
//
// The history is kept when the database is removed, because late delivery reports may still have old
// activation numbers. If a database with the same name is added again, its numbers continue from here.
type History struct {
	Name       string         `cbor:"1,keyasint"`
	Activation uint64         `cbor:"2,keyasint"` // last activation number
	Events     []HistoryEvent `cbor:"3,keyasint,omitempty"`
}

// HistoryEvent is one entry in the history of a database.
type HistoryEvent struct {
	Kind       HistoryKind `cbor:"1,keyasint" json:"event"`
	At         mail.Time   `cbor:"2,keyasint" json:"time"`
	Copy       string      `cbor:"3,keyasint,omitempty" json:"copy,omitempty"`       // empty: the event is about the whole database
	From       string      `cbor:"4,keyasint,omitempty" json:"from,omitempty"`       // activation: the previous active copy
	Activation uint64      `cbor:"5,keyasint,omitempty" json:"activation,omitempty"` // activation: its number
	Request    uint64      `cbor:"6,keyasint,omitempty" json:"request,omitempty"`    // activation: its resubmit request
	By         string      `cbor:"7,keyasint,omitempty" json:"by,omitempty"`
	Reason     string      `cbor:"8,keyasint,omitempty" json:"reason,omitempty"`
	Text       string      `cbor:"9,keyasint,omitempty" json:"text,omitempty"`
	// report: number of consecutive reports that this event stands for
	Times   int  `cbor:"10,keyasint,omitempty" json:"times,omitempty"`
	Vacated bool `cbor:"11,keyasint,omitempty" json:"vacated,omitempty"` // activation: the server of From was vacated
}

// HistoryKind is what happened to a database. The numbers are stored: never change
// them.
type HistoryKind uint8

// The kinds.
const (
	HistoryAdd        HistoryKind = 1
	HistoryRemove     HistoryKind = 2
	HistoryCopyAdd    HistoryKind = 3
	HistoryCopySet    HistoryKind = 4
	HistoryCopyRemove HistoryKind = 5
	HistoryReport     HistoryKind = 6  // an operator reported up to which time the copy is complete
	HistorySuspend    HistoryKind = 7  // automatic activation was suspended
	HistoryResume     HistoryKind = 8  // automatic activation was resumed
	HistoryActivate   HistoryKind = 9  // by an operator
	HistoryFailover   HistoryKind = 10 // by the Active Manager
	HistoryUnhealthy  HistoryKind = 11 // a majority of the members cannot reach the copy, or finds that it stores nothing
	HistoryHealthy    HistoryKind = 12
	HistorySet        HistoryKind = 13 // an operator changed a property of the database
)

var historyNames = map[HistoryKind]string{
	HistoryAdd:        "add",
	HistoryRemove:     "remove",
	HistoryCopyAdd:    "copy-add",
	HistoryCopySet:    "copy-set",
	HistoryCopyRemove: "copy-remove",
	HistoryReport:     "report",
	HistorySuspend:    "suspend-activation",
	HistoryResume:     "resume-activation",
	HistoryActivate:   "activate",
	HistoryFailover:   "failover",
	HistoryUnhealthy:  "unhealthy",
	HistoryHealthy:    "healthy",
	HistorySet:        "set",
}

// String returns the kind in lower case.
func (k HistoryKind) String() string { return historyNames[k] }

// MarshalText implements encoding.TextMarshaler.
func (k HistoryKind) MarshalText() ([]byte, error) { return []byte(k.String()), nil }

// OfHealth reports whether the event is a change of health. There may be many, if a
// network is unstable.
func (k HistoryKind) OfHealth() bool { return k == HistoryUnhealthy || k == HistoryHealthy }

// Failovers returns how many automatic activations there were since the given time.
func (h History) Failovers(since mail.Time) (n int) {
	for _, e := range h.Events {
		if e.Kind == HistoryFailover && e.At >= since {
			n++
		}
	}
	return n
}

// History returns the history of a database, even if it was removed.
func (t Tables) History(name string) (h History, ok bool) {
	ok = t.Load(Tab(tabHistory).Text(strings.ToLower(name)), &h)
	return h, ok
}

// PutHistory writes the history of a database.
func (t *Tx) PutHistory(h History) { t.Put(Tab(tabHistory).Text(strings.ToLower(h.Name)), h) }
