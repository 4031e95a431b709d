package tables_test

import (
	"reflect"
	"slices"
	"sync/atomic"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

func TestScanActiveMergesTheMembers(t *testing.T) {
	b := admintest.New(t)
	_, deferred, ready, suspended := b.AcceptSamples()
	want := []mail.ID{deferred, ready, suspended}
	for n := range byte(200) { // more than it reads ahead
		want = append(want, b.AcceptOn(10+n, mail.MemberID(1+n%3), mail.MemberID(1+(n+1)%3)))
	}
	v := b.View()
	defer v.Close()

	var got []mail.ID
	for brief := range v.ScanActive(mail.ID{}, v.DecodeBrief) {
		m, _ := v.Message(brief.ID)
		m.Events, m.Fields, m.Content = nil, mail.Fields{}, mail.Content{Size: m.Content.Size}
		m.Trace = mail.Trace{User: m.Trace.User, Application: m.Trace.Application}
		if !reflect.DeepEqual(brief, m) {
			t.Fatalf("got the brief message %+v, want %+v", brief, m)
		}
		got = append(got, m.ID)
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}

	var decoded atomic.Int64
	decode := func(k, row []byte) *tables.Message { decoded.Add(1); return v.DecodeBrief(k, row) }
	for range v.ScanActive(mail.ID{}, decode) {
		break
	}
	if n := decoded.Load(); n > 128 {
		t.Errorf("decoded %d messages to find the first, want at most 128", n)
	}
}
