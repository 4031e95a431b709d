package tables

import (
	"encoding/binary"
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// The whole state is one sorted key-value store, so a table is a range of keys, and the order of the parts
// of a key decides what can be found with one scan. An index is a table whose keys have no values.
//
// In the comments, "id" is the ID of a message, and its content is its bytes. A message is active until all its recipients have
// an outcome. After the delivery it is kept for the hold time, in which a request can send it again as a resubmission. Expansion
// replaces a large group by its recipients. Salvage rescues mail from an old disk, whose log is another history.
//
// These are the letters of the tables. The key of a replicated row is 'r', the letter of its table, and
// what the comments list. Times and IDs are big endian, so they are sorted by time. The letters are
// stored: never change them.
const (
	tabApplied    = 'a' // one row
	tabBoundary   = 'b' // one row
	tabContent    = 'c' // content id
	tabDiscard    = 'd' // index: shadow server, id: finished messages that the shadow server has not discarded yet
	TabExpiry     = 'e' // index: time, id: the hold time of something in the row began then
	tabFormer     = 'f' // member id: former members
	tabMember     = 'g' // member id
	tabLost       = 'h' // index: id: messages whose content was given up
	TabMessageID  = 'i' // index: hash of the Message-ID, id
	tabQueueStop  = 'j' // destination: suspended ones
	tabToken      = 'k' // hash of the secret
	tabChild      = 'l' // index: parent, id: pieces that the expansion of the parent has created
	TabMessage    = 'm' // id
	TabSafetyNet  = 'n' // index: database, delivery time, id, recipient: resubmittable deliveries
	TabOwner      = 'o' // index: primary server, id: active messages
	tabParam      = 'p' // name
	TabDue        = 'q' // index: primary server, destination, next attempt, id
	tabSubmission = 's' // content id
	TabSubmitted  = 't' // index: time, content id
	TabShadow     = 'u' // index: shadow server, id: shadows of active messages
	tabSeen       = 'v' // message id, address: recipients that its expansion has reached so far
	TabNeed       = 'w' // index: id: active messages without a shadow server, enough holders or a running owner
	tabExpand     = 'x' // index: id: messages that are being expanded
	tabDatabase   = 'y' // name in lower case
	tabDirectory  = 'z' // part, name; see directory.go

	tabRequest      = 'R' // number
	tabRequestOpen  = 'A' // index: number: requests that have not ended
	TabRequestEnded = 'E' // index: time of the end, number: requests that have ended
	tabParked       = 'Z' // index: destination, id: active messages that must not be attempted now
	TabOrigin       = 'B' // index: origin, id: resubmissions
	TabPinned       = 'P' // index: request, id: messages kept for a request after their hold time
	TabWaiting      = 'S' // request, member, database, delivery time, id, recipient: deliveries that wait for the member
	TabReturned     = 'N' // index: like TabSafetyNet, for mail that was returned to its sender
	tabUnrestored   = 'I' // index: request, id: resubmissions with an Unrestored recipient that is still held
	TabRetained     = 'O' // index: request or 0, database, delivery time, id: deliveries retained past their hold time
	tabIncomplete   = 'L' // index: root request, request: activations that have left mail unrestored
	tabRemoved      = 'D' // name in lower case: last activation number of a removed database
	tabHealth       = 'H' // name in lower case: health of a database's copies
	tabServer       = 'W' // name in lower case: last reports of a database's servers
	tabHealthy      = 'Y' // database in lower case, copy: its healthy mailboxes, if others are exceptions
	tabCompared     = 'X' // database in lower case, copy: the mailboxes that were compared for its last switchover
	tabPeer         = 'F' // name in lower case: API clients
	tabTerm         = 'T' // number: how a term of the boundary began
	tabSalvage      = 'V' // begin and nonce of a term in another history: up to which index its messages were salvaged
	tabRecipient    = 'K' // domain, key of the address: what mailbox servers have said about recipients
	tabStranded     = 'U' // begin and nonce of that term, index, id: messages that can still be salvaged
	tabEvents       = 'J' // log index: events of the boundary
	tabFrequent     = 'Q' // index: number, log index: events that are deleted when there are too many
	tabStored       = 'C' // kind and name of a client: the bytes of its mail
	tabPurged       = 'G' // database in lower case: interval from which an operator has purged deliveries
	tabMailCount    = 'M' // minute, nonce: mail that a member has handled in that minute
)

// Keys of the tables that have one row.
var (
	AppliedKey  = Tab(tabApplied)
	BoundaryKey = Tab(tabBoundary)
)

// All keys of replicated rows are in [ReplicatedLow, ReplicatedHigh).
var (
	ReplicatedLow  = []byte("r")
	ReplicatedHigh = []byte("s")
)

// Key is the key of a row, or the beginning of one. Its methods append a part. Str
// ends its text with a zero byte, so that more can follow; Text does not, and must
// come last.
type Key []byte

// Tab returns the beginning of all keys of a table.
func Tab(t byte) Key { return append(make(Key, 0, 64), 'r', t) }

func (k Key) Id(id mail.ID) Key { return append(k, id[:]...) }

func (k Key) Bytes(b []byte) Key { return append(k, b...) }

func (k Key) U64(v uint64) Key { return binary.BigEndian.AppendUint64(k, v) }

func (k Key) Time(t mail.Time) Key { return k.U64(uint64(t)) }

func (k Key) Str(s string) Key { return append(append(k, s...), 0) }

// Queue appends the key of a queue, as Str does.
func (k Key) Queue(q mail.QueueKey) Key { return k.Str(string(q)) }

func (k Key) Text(s string) Key { return append(k, s...) }

// Name appends a name in which case does not matter, as Text does.
func (k Key) Name(name string) Key { return k.Text(strings.ToLower(name)) }

func (k Key) Byte(b byte) Key { return append(k, b) }

func (k Key) u16(v int) Key { return binary.BigEndian.AppendUint16(k, uint16(v)) }

func (k Key) Mem(m mail.MemberID) Key { return k.U64(uint64(m)) }

// End returns the first possible key after all keys that begin with k.
func (k Key) End() Key {
	e := slices.Clone(k)
	for i := len(e) - 1; i >= 0; i-- {
		if e[i]++; e[i] != 0 {
			return e[:i+1]
		}
	}
	return nil
}

// KeyAfter returns the first key after k.
func KeyAfter(k []byte) Key { return append(slices.Clone(k), 0) }

// LastU64 returns the number that a key ends with.
func LastU64(k []byte) uint64 { return binary.BigEndian.Uint64(k[len(k)-8:]) }

// LastID returns the message ID that a key ends with.
func LastID(k []byte) mail.ID { return mail.ID(k[len(k)-len(mail.ID{}):]) }
