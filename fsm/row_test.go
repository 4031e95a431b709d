package fsm

import (
	"bytes"
	"reflect"
	"slices"
	"testing"

	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Values omitted from a compacted row are restored when it's read. Uncompacted
// rows are read back unchanged.
func TestRowRoundTrip(t *testing.T) {
	id := mail.NewID(begin, 4711, 2)
	group, nested := []string{"all@x.test"}, []string{"all@x.test", "some@x.test"}
	members := []tables.Recipient{ // each differs from the one before it in at most one of the common fields
		{Address: "a@x.test", Original: "all@x.test", Via: group},
		{Address: "b@x.test", Original: "all@x.test", Via: group},
		{Address: "c@x.test", Original: "all@x.test", Via: group},
		{Address: "d@x.test", Original: "all@x.test", Via: nested},
		{Address: "e@x.test", Original: "alias@x.test", Via: nested},
		{Address: "f@x.test", Original: "alias@x.test", Via: nested, Remote: "mbx1"},
		{Address: "g@x.test", Original: "alias@x.test", Via: nested, Remote: "mbx1", Copy: "a"},
		{Address: "h@x.test", Original: "alias@x.test", Via: nested, Remote: "mbx1", Copy: "a"},
		{Address: "i@x.test"},
	}
	for name, m := range map[string]tables.Message{
		"a message to a group":  {ID: id, Accepted: begin, Recipients: members},
		"a new message":         {ID: id, Accepted: begin, Events: []tables.Event{{Kind: tables.EventReceive, At: begin}, {Kind: tables.EventDefer, At: begin + 1}}},
		"a piece of an old one": {ID: id, Accepted: begin - 60_000, Parent: mail.NewID(begin-60_000, 9, 0), Events: []tables.Event{{Kind: tables.EventReceive, At: begin}}},
	} {
		for _, whole := range []bool{true, false} {
			row := m
			row.Events = slices.Clone(m.Events)
			row.Recipients = slices.Clone(m.Recipients)
			if !whole {
				row.Compact()
			}
			b, err := tables.Enc.Marshal(row)
			if err != nil {
				t.Fatal(err)
			}
			var all tables.Tables
			if got := all.DecodeMessage(tables.Tab(tables.TabMessage).ID(id), b); !reflect.DeepEqual(*got, m) {
				t.Errorf("%s, whole %v: read as %+v", name, whole, *got)
			}
			if has := bytes.Contains(b, id[:]); has != whole {
				t.Errorf("%s, whole %v: row contains the ID: %v", name, whole, has)
			}
		}
	}
}
