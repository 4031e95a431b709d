package tracking

import (
	"bytes"
	"encoding/binary"
	"slices"

	"mailraft/internal/mail"

	"github.com/cespare/xxhash/v2"
)

// key is a key in the Pebble database of the tracking records. The keys form an index, in which a search
// finds the records of messages by terms such as addresses. All keys of a day begin with its number, so
// that deleting a day is one operation:
//
//	day 'r' ref        a record; ref is a short form of its ID
//	day 't' hash ref   a term, and a record that has this term
//
// The hash of a term has five bytes. Two terms of a day can have the same hash, so Search may
// return a record that does not have the term.
type key []byte

// keyPosition is the key of Store.Position. It is greater than all keys of days.
var keyPosition = key{0xff, 'p'}

// day is the number of a day (UTC) since the Unix epoch.
type day uint16

const dayLength = 24 * 60 * 60 * 1000 // milliseconds

func dayOf(id mail.ID) day { return day(id.Time() / dayLength) }

// begin returns the time at which a day begins.
func (d day) begin() mail.Time { return mail.Time(d) * dayLength }

// key returns the beginning of all keys of a day.
func (d day) key() key { return binary.BigEndian.AppendUint16(make(key, 0, 24), uint16(d)) }

// dayIn returns the day at the beginning of a key.
func dayIn(k key) day { return day(binary.BigEndian.Uint16(k)) }

// recordsOf returns the beginning of the keys of all records of a day.
func recordsOf(d day) key { return append(d.key(), 'r') }

// termOf returns the beginning of the keys of a term in a day.
func termOf(d day, text string) key {
	return binary.BigEndian.AppendUint64(make(key, 0, 24), uint64(d)<<48|'t'<<40|xxhash.Sum64String(text)>>24)
}

// ref appends a reference to a copy of k.
func (k key) ref(r ref) key { return append(slices.Clip(k), r[:]...) }

// ref refers to a record of a day: the time of the day in milliseconds (4 bytes), the last 3
// bytes of the log index, and the position in the entry (2 bytes). All bits are inverted, so
// that the newest record comes first.
type ref [9]byte

func refOf(id mail.ID) (r ref) {
	binary.BigEndian.PutUint32(r[:], uint32(id.Time()%dayLength))
	copy(r[4:], id[10:])
	return r.invert()
}

func compareRefs(a, b ref) int { return bytes.Compare(a[:], b[:]) }

func (r ref) invert() ref {
	for i := range r {
		r[i] = ^r[i]
	}
	return r
}

// next returns the reference after r, or noRef if r is the last one. A search gets such an r if it asks for the
// records before midnight, the first moment of a day.
func (r ref) next() ref {
	if r == noRef {
		return r
	}
	for i := len(r) - 1; i >= 0; i-- {
		r[i]++
		if r[i] != 0 {
			break
		}
	}
	return r
}

// id returns the ID that refOf was called with. high has the first 4 bytes of its log index.
func (r ref) id(d day, high uint32) mail.ID {
	r = r.invert()
	at := d.begin() + mail.Time(binary.BigEndian.Uint32(r[:]))
	low := uint64(r[4])<<16 | uint64(r[5])<<8 | uint64(r[6])
	return mail.NewID(at, uint64(high)<<24|low, int(binary.BigEndian.Uint16(r[7:])))
}
