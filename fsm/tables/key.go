package tables

import (
	"encoding/binary"
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// Table IDs. The state is a single sorted key-value store, in which each table
// is a range of keys. A key consists of 'r' (for replicated), the table's
// letter, and then the table's components. Their order determines what a single
// scan can find. Times and IDs are big-endian, so they sort chronologically. A
// new table can take any unused character, but existing ones are stored on disk
// and must never change.
//
// Each comment below has the form "components: contents", omitting the contents
// if they're obvious. It starts with "index:" if the keys have no values. For
// example, TabOwner has an empty row for each active message, whose key is
// "ro", its primary server's member ID and its message ID.
//
// In the comments, "id" is a message ID, "recipient" is an index into its
// recipients, a "request" is a resubmit request, and a "destination" is the
// mail.QueueKey of a mailbox database or next hop.
//
// If the cluster is recovered without one of its disks, that disk's log
// diverges from the cluster's, and salvage retrieves its undelivered mail. A
// "diverged term" is a Raft term in such a log, identified by its first log
// index and a random nonce.
const (
	tabApplied    = 'a' // single row: the last log entry applied
	tabBoundary   = 'b' // single row: cluster-wide state
	tabContent    = 'c' // content ID: the content's description and the number of messages that use it
	tabDiscard    = 'd' // index: shadow server, id: finished messages that the shadow server hasn't discarded yet
	TabExpiry     = 'e' // index: time, id: when a hold time started for the message or one of its deliveries
	tabFormer     = 'f' // member ID: permanent records of members that were removed, replaced or lost
	tabMember     = 'g' // member ID
	tabLost       = 'h' // index: id: messages whose content was declared lost
	TabMessageID  = 'i' // index: Message-ID hash, id
	tabSuspension = 'j' // destination: suspended queues
	tabToken      = 'k' // hash of the secret: join tokens
	tabChild      = 'l' // index: parent, id: pieces created by expanding the parent
	TabMessage    = 'm' // id
	TabSafetyNet  = 'n' // index: database, delivery time, id, recipient: deliveries that can be resubmitted
	TabOwner      = 'o' // index: primary server, id: active messages
	tabParam      = 'p' // parameter name
	TabDue        = 'q' // index: primary server, lane, next attempt, id: the delivery queues
	tabSubmission = 's' // content ID: the result of a submission that was rejected or whose message is gone
	TabSubmitted  = 't' // index: time, content ID: tabSubmission by age
	TabShadow     = 'u' // index: shadow server, id: active messages
	tabReached    = 'v' // id, address: recipients reached so far by the message's expansion
	TabAtRisk     = 'w' // index: id: active messages missing a shadow server, enough holders or a running primary server
	tabExpand     = 'x' // index: id: messages being expanded
	tabDatabase   = 'y' // lowercase name
	tabRejections = 'r' // next hop: a smart host's rejections since it last accepted mail
	tabDirectory  = 'z' // section, name; see directory.go

	tabRequest      = 'R' // request number
	tabRequestOpen  = 'A' // index: request number: open requests
	TabRequestEnded = 'E' // index: end time, request number: ended requests
	tabParked       = 'Z' // index: destination, id: active messages that can't be attempted right now
	TabOrigin       = 'B' // index: original message's id, id: resubmissions
	TabPinned       = 'P' // index: request, id: messages kept past their hold time for a request
	// TabWaiting indexes deliveries that can't be resubmitted until a member
	// returns, by request, member, content-missing flag, database, delivery
	// time, id and recipient. See WaitingKey.
	TabWaiting    = 'S'
	TabBounced    = 'N' // index: like TabSafetyNet, for bounced mail
	tabUnrestored = 'I' // index: request, id: resubmissions of unrestored mail that are still in the Safety Net
	// TabRetained indexes deliveries kept past their hold time, by the request
	// that failed to redeliver them (0 if they're kept because of an outage),
	// database, delivery time and id.
	TabRetained   = 'O'
	tabIncomplete = 'L' // index: Request.Parent (ID if it has none), Request.ID: requests that left mail unrestored
	tabRemoved    = 'D' // lowercase name: a removed database's last activation number
	tabHealth     = 'H' // lowercase database name: health of its copies
	tabServer     = 'W' // lowercase database name: latest reports from its servers
	tabHealthy    = 'Y' // lowercase database name, copy: mailboxes that are in sync, if some others are behind
	tabCompared   = 'X' // lowercase database name, copy: mailboxes compared for the last switchover
	tabPeer       = 'F' // lowercase name: API clients
	tabTerm       = 'T' // term number: how each Raft term started
	tabSalvage    = 'V' // diverged term: the log index salvaged up to
	tabRecipient  = 'K' // domain, normalized address: cached recipient verification results
	tabStranded   = 'U' // diverged term, log index, id: messages that can still be salvaged
	tabEvents     = 'J' // log index: the cluster's audit log
	tabFrequent   = 'Q' // index: sequence number, log index: tabEvents rows of frequent events, such as leader changes
	tabStored     = 'C' // client kind and name: bytes of mail stored for that client
	tabPurged     = 'G' // lowercase database name: the period purged by an administrator
	tabMailCount  = 'M' // minute, nonce: a member's mail statistics for that minute

	TabRelayed     = '1' // index: like TabSafetyNet, with an empty database, for relayed mail
	TabRelayFailed = '2' // index: like TabRelayed, for mail that failed at its next hop
	TabUpdates     = '3' // index: time, id: queued events that may expire, by the start of their lifetime

	tabPurgedRelayed = '4' // like tabPurged, but a single row for relayed mail
)

// Keys of the single-row tables.
var (
	AppliedKey  = Tab(tabApplied)
	BoundaryKey = Tab(tabBoundary)
)

// All keys of replicated rows are in [ReplicatedLow, ReplicatedHigh). Package
// fsm keeps each member's local rows outside this range.
var (
	ReplicatedLow  = []byte("r")
	ReplicatedHigh = []byte("s")
)

// Key is a row's key or a key prefix. Start one with Tab and chain methods to
// add components. Like append, these methods can reuse the receiver's backing
// array, so clone a prefix before extending it in two different ways.
type Key []byte

// Tab returns the key prefix for table t.
func Tab(t byte) Key { return append(make(Key, 0, 64), 'r', t) }

// ID appends a message ID.
func (k Key) ID(id mail.ID) Key { return append(k, id[:]...) }

// Bytes appends b without a terminator.
func (k Key) Bytes(b []byte) Key { return append(k, b...) }

// U64 appends v in big-endian order.
func (k Key) U64(v uint64) Key { return binary.BigEndian.AppendUint64(k, v) }

// Time appends a time. A negative time sorts after all others.
func (k Key) Time(t mail.Time) Key { return k.U64(uint64(t)) }

// Str appends s with a NUL terminator, so that more components can follow.
func (k Key) Str(s string) Key { return append(append(k, s...), 0) }

// Queue appends a NUL-terminated queue key.
func (k Key) Queue(q mail.QueueKey) Key { return k.Str(string(q)) }

// Text appends s without a terminator. It must be the last component.
func (k Key) Text(s string) Key { return append(k, s...) }

// Name is like Text, but lowercases name for case-insensitive lookups.
func (k Key) Name(name string) Key { return k.Text(strings.ToLower(name)) }

// Byte appends a single byte.
func (k Key) Byte(b byte) Key { return append(k, b) }

func (k Key) u16(v int) Key { return binary.BigEndian.AppendUint16(k, uint16(v)) }

// Member appends a member ID.
func (k Key) Member(m mail.MemberID) Key { return k.U64(uint64(m)) }

// End returns the exclusive upper bound for keys with the prefix k, or nil if
// there isn't one. It doesn't modify k.
func (k Key) End() Key {
	e := slices.Clone(k)
	for i := len(e) - 1; i >= 0; i-- {
		if e[i]++; e[i] != 0 {
			return e[:i+1]
		}
	}
	return nil
}

// KeyAfter returns the smallest key greater than k.
func KeyAfter(k []byte) Key { return append(slices.Clone(k), 0) }

// LastU64 decodes the uint64 at the end of k.
func LastU64(k []byte) uint64 { return binary.BigEndian.Uint64(k[len(k)-8:]) }

// LastID returns the message ID at the end of k.
func LastID(k []byte) mail.ID { return mail.ID(k[len(k)-len(mail.ID{}):]) }
