package command

import (
	"encoding/binary"
	"errors"
	"fmt"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/hashicorp/raft"
)

// This file defines the bytes of a log entry: kind, version, the leader's time, and the command in CBOR.
// The time is in the entry because all members must reach the same result, whatever their clocks say.

// Kind is the first byte of a log entry. It determines the type of the body. Logs on
// disk contain these numbers, so never change or reuse one. To add a kind, follow the
// list in CONTRIBUTING.md.
type Kind uint8

// The kinds, with the struct that each one has as its body.
//
// The owner of a message is its present primary server.
const (
	KindTermStart     Kind = 1  // TermStart: a leader begins its term
	KindTick          Kind = 2  // Tick: time passes, and members report how much content they have
	KindAccept        Kind = 3  // Accept: accept a message
	KindWithdraw      Kind = 4  // Withdraw: never accept this submission
	KindReport        Kind = 5  // Report: record the outcomes of deliveries
	KindDiscard       Kind = 6  // Discard: a shadow server confirms that messages are finished
	KindExpire        Kind = 7  // Limit: remove messages whose hold time is over
	KindMemberAdd     Kind = 8  // MemberAdd: a member joins
	KindMemberDown    Kind = 9  // MemberChange: a member is down, so its messages need other members
	KindMemberUp      Kind = 10 // MemberChange: a member is in service again
	KindTakeover      Kind = 11 // MemberChange: reassign some messages of a member
	KindProtect       Kind = 12 // Limit: repair some messages that lack a shadow server, an owner or holders
	KindExpand        Kind = 13 // Expand: expand the next part of a large group
	KindConfigure     Kind = 14 // Configure: set parameters of the boundary
	KindDirectory     Kind = 15 // Directory: change domains, mailboxes and groups
	KindDatabase      Kind = 16 // DatabaseChange: change a mailbox database or its copies
	KindToken         Kind = 17 // TokenAdd: create an invitation to join
	KindQueue         Kind = 18 // QueueChange: suspend or resume a destination
	KindMessage       Kind = 19 // MessageChange: an operator changes messages
	KindMark          Kind = 20 // Mark: hash the state at this entry
	KindFound         Kind = 21 // Found: create the boundary
	KindMemberRemove  Kind = 24 // MemberRemove: remove a member for good
	KindDrain         Kind = 25 // Drain: start or stop draining a member
	KindHandOver      Kind = 26 // HandOver: a draining member gives messages to others
	KindMemberSet     Kind = 27 // MemberSet: change the address of a member
	KindMemberCert    Kind = 28 // MemberCert: a member has renewed its certificate
	KindRecover       Kind = 29 // Recover: continue with one member after the majority was lost
	KindContentLost   Kind = 30 // ContentLost: content is lost, or was found again
	KindCA            Kind = 31 // CAChange: the next step of replacing the CA
	KindActivate      Kind = 32 // Activate: make another copy of a database the active one
	KindHealth        Kind = 33 // Health: record which database copies are healthy
	KindRequestAdd    Kind = 34 // RequestAdd: create a resubmit request
	KindAdvance       Kind = 35 // Advance: do the next piece of work of a resubmit request
	KindRequestChange Kind = 36 // RequestChange: suspend, resume or cancel a resubmit request
	KindDelays        Kind = 37 // Delays: notify senders that their mail is delayed
	KindNextHop       Kind = 38 // NextHops: change how mail is passed to next hops
	KindRefound       Kind = 39 // Refound: create another boundary from a backup
	KindPeer          Kind = 40 // PeerChange: an API client joins, renews its certificate, or is removed
	KindUseFormat     Kind = 41 // UseFormat: allow entries of a newer format
	KindSalvage       Kind = 42 // Salvage: list undelivered messages of a data directory that is out of use
	KindRollback      Kind = 43 // Rollback: mail may be missing, because a majority continued with older disks
	KindReroute       Kind = 44 // Reroute: queued messages follow a change of the directory
	KindRecipients    Kind = 45 // RecipientAnswers: record which recipients mailbox servers know
	KindMailCounts    Kind = 46 // MailCounts: record how much mail a member has handled
	KindPurge         Kind = 47 // Purge: an operator deletes messages from the Safety Net
	KindServer        Kind = 48 // ServerReport: record what a server has found about its programs
)

// KindSkippable marks kinds that a member may skip if it does not know them. Any
// other unknown kind stops the process.
const KindSkippable Kind = 0x80

// The second byte of a log entry is its version.
const (
	Version         byte = 1
	versionRecorded byte = 2 // there is a Record between the header and the body
)

// Limits of an entry.
const (
	HeaderSize       = 10      // bytes: kind, version, and the time as 8 bytes
	EntrySizeMax     = 1 << 20 // bytes, with the header
	RecipientsPerRow = 1000    // envelope recipients of a message, and group members that one entry can add
)

// ErrEntry reports an entry whose kind or version is unknown to this member, or
// which has no complete header. Applying such an entry stops the process, because
// the state would differ from that of the members that know it.
var ErrEntry = errors.New("unknown or malformed log entry")

// Encode returns the log entry for a command. The leader adds the time with Stamp. The body is the
// struct of the kind, or a Recorded with this struct.
func Encode(kind Kind, body any) ([]byte, error) {
	if r, ok := body.(Recorded); ok {
		return r.encode(kind)
	}
	b, err := tables.Enc.Marshal(body)
	if err != nil {
		return nil, fmt.Errorf("encode %d entry: %w", kind, err)
	}
	if len(b)+HeaderSize > plainSizeMax {
		return nil, fmt.Errorf("encode %d entry: %d bytes: %w", kind, len(b), ErrEntry)
	}
	e := make([]byte, HeaderSize, HeaderSize+len(b))
	e[0], e[1] = byte(kind), Version
	return append(e, b...), nil
}

// Stamp writes the time of the state machine into an entry. The leader calls it just
// before it appends the entry to the log.
func Stamp(e []byte, t mail.Time) { binary.BigEndian.PutUint64(e[2:HeaderSize], uint64(t)) }

// Header returns the parts of an entry, except for its Record. It does not decode the body. The
// error is ErrEntry.
func Header(e []byte) (kind Kind, at mail.Time, body []byte, err error) {
	if len(e) < HeaderSize || e[0] == 0 {
		return 0, 0, nil, ErrEntry
	}
	if e[1] != Version && e[1] != versionRecorded {
		return 0, 0, nil, ErrEntry
	}
	_, body, err = splitRecord(e)
	return Kind(e[0]), mail.Time(binary.BigEndian.Uint64(e[2:HeaderSize])), body, err
}

// KindOf returns the kind of a log entry, or zero if the entry is malformed or no command.
func KindOf(l *raft.Log) Kind {
	kind, _, _, err := Header(l.Data)
	if l.Type != raft.LogCommand || err != nil {
		return 0
	}
	return kind
}
