package replication

import (
	"maps"
	"slices"
	"time"

	"mailraft/mailhost/doveadm/mailbox"
)

// statusBySide holds a mailbox's status on both servers, indexed by Side.
type statusBySide [2]status

// uidNextByGUID maps each folder's GUID to the higher of its UIDNext values on
// the two servers.
func (f statusBySide) uidNextByGUID() map[string]number {
	next := map[string]number{}
	for _, ofSide := range f {
		for _, one := range ofSide {
			next[one.GUID] = max(next[one.GUID], one.UIDNext)
		}
	}
	return next
}

// status is a snapshot of a mailbox's folders on one server, keyed by name. It
// covers either the user's own folders, including Expunged, or the hidden ones,
// such as RemovedFolder.
type status map[string]folder

// folder holds a folder's identity and counters, as reported by "doveadm
// mailbox status".
type folder struct {
	Name          string `json:"mailbox"`
	GUID          string `json:"GUID"`
	UIDValidity   number `json:"UIDValidity"`
	UIDNext       number `json:"UIDNext"`
	Messages      number `json:"Messages"`
	HighestModSeq number `json:"HighestModSeq"` // increases with every change to the folder (RFC 7162)
	// IsExpunged identifies the Expunged folder.
	IsExpunged bool `json:"IsExpunged"`
}

// nextUIDValidity returns a new UIDVALIDITY for f. It must increase (RFC 9051
// §2.3.1.1), and is conventionally a timestamp.
func (f folder) nextUIDValidity() number { return max(f.UIDValidity+1, number(time.Now().Unix())) }

// number is a counter or a Unix time in seconds.
type number = mailbox.Number

// names returns the folder names. They are sorted so that tests can replay a
// scenario with the same sequence of commands.
func (s status) names() []string { return slices.Sorted(maps.Keys(s)) }

func (s status) byGUID() map[string]folder {
	result := map[string]folder{}
	for _, f := range s {
		result[f.GUID] = f
	}
	return result
}

// listAbsent returns the sorted names of the folders in other that s doesn't
// have under any name.
func (s status) listAbsent(other status) []string {
	present := s.byGUID()
	return slices.DeleteFunc(other.names(), func(name string) bool {
		_, exists := present[other[name].GUID]
		return exists
	})
}

// expunged returns the Expunged folder, or the zero value if there is none.
func (s status) expunged() folder {
	for _, f := range s {
		if f.IsExpunged {
			return f
		}
	}
	return folder{}
}

func (s status) countMessages() (count number) {
	for _, f := range s {
		count += f.Messages
	}
	return count
}

// countLive returns the number of messages outside Expunged.
func (s status) countLive() number { return s.countMessages() - s.expunged().Messages }

// countVacantUIDs returns the number of UIDs below each folder's UIDNext that
// have no message. It increases whenever a message leaves a folder.
func (s status) countVacantUIDs() (count number) {
	for _, f := range s {
		count += f.UIDNext - 1 - f.Messages
	}
	return count
}
