package tracking

import (
	"bytes"
	"encoding/binary"
	"slices"

	"mailraft/internal/mail"

	"github.com/cespare/xxhash/v2"
)

// key is a Pebble key. The database holds the records themselves, and an
// inverted index that maps search terms, such as addresses, to records:
//
//	day 'r' ref        a record; ref is a short form of its ID
//	day 't' hash ref   an index entry: record ref has a term with this hash
//
// Putting the day first lets us drop a whole day with one range deletion. Term
// hashes are only five bytes long, so collisions can cause Search to return
// false positives.
type key []byte

// positionKey holds the caller's checkpoint, which marks how far it has got
// with writing records (see [Store.Position]). It sorts after every day's keys.
var positionKey = key{0xff, 'p'}

// day is a UTC date, expressed in days since the Unix epoch.
type day uint16

const dayLength = 24 * 60 * 60 * 1000 // milliseconds

func dayOf(id mail.ID) day { return day(id.Time() / dayLength) }

// start returns midnight at the start of d.
func (d day) start() mail.Time { return mail.Time(d) * dayLength }

// prefix returns the prefix shared by all of d's keys.
func (d day) prefix() key { return binary.BigEndian.AppendUint16(make(key, 0, 24), uint16(d)) }

// dayOfKey returns the day that k belongs to.
func dayOfKey(k key) day { return day(binary.BigEndian.Uint16(k)) }

// recordPrefix returns the key prefix for d's records.
func recordPrefix(d day) key { return append(d.prefix(), 'r') }

// termPrefix returns the key prefix for a term's index entries on day d. It's 8
// bytes long: the day (2 bytes), 't', and the top 5 bytes of the term's hash.
func termPrefix(d day, term string) key {
	return binary.BigEndian.AppendUint64(make(key, 0, 24), uint64(d)<<48|'t'<<40|xxhash.Sum64String(term)>>24)
}

// withRef returns a copy of k with r appended.
func (k key) withRef(r ref) key { return append(slices.Clip(k), r[:]...) }

// ref identifies a record within a day. It's a shortened mail.ID. An ID
// consists of a timestamp, the index of the Raft log entry that created the
// message, and the message's number within that entry. A ref keeps:
//
//   - milliseconds since midnight (4 bytes)
//   - the low 3 bytes of the log index
//   - the number within the log entry (2 bytes)
//
// All bits are inverted so that newer records sort first.
type ref [9]byte

// refOf returns the ref of the record with the given ID.
func refOf(id mail.ID) (r ref) {
	binary.BigEndian.PutUint32(r[:], uint32(id.Time()%dayLength))
	// The ID ends with the low 3 bytes of the log index and the 2-byte number.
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

// next returns the smallest ref greater than r. If r is all ones (endRef), next
// returns it unchanged instead of wrapping around, which would restart a search
// at the newest record of the day. A search passes endRef when it asks for the
// records before exactly midnight, because the all-zero time and index invert
// to all ones.
func (r ref) next() ref {
	if r == endRef {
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

// id is the inverse of refOf. It needs the parts of the ID that a ref omits:
// the day, and indexHigh, the high 4 bytes of the log index, which are stored
// at the start of the record's value.
func (r ref) id(d day, indexHigh uint32) mail.ID {
	r = r.invert()
	at := d.start() + mail.Time(binary.BigEndian.Uint32(r[:]))
	indexLow := uint64(r[4])<<16 | uint64(r[5])<<8 | uint64(r[6])
	return mail.NewID(at, uint64(indexHigh)<<24|indexLow, int(binary.BigEndian.Uint16(r[7:])))
}
