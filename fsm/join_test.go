package fsm

import (
	"reflect"
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
)

// A joining host supplies its own member row. Only the fields that describe the
// host itself may be copied into the state.
func TestNewMemberSetsOnlyItsOwnProperties(t *testing.T) {
	m := newMachine(t)
	m.boundary()
	sent := tables.Member{Token: &[32]byte{1}, TakeoverCursor: []byte("x"), DrainCursor: []byte("x")}
	for i := range reflect.TypeFor[tables.Member]().NumField() {
		f := reflect.ValueOf(&sent).Elem().Field(i)
		switch {
		case f.CanInt():
			f.SetInt(7)
		case f.CanUint():
			f.SetUint(7)
		case f.Kind() == reflect.Bool:
			f.SetBool(true)
		case f.Kind() == reflect.String:
			f.SetString("sent")
		}
	}
	m.must(command.KindToken, command.TokenAdd{Hash: [32]byte{2}, Role: "member", Until: m.now.Add(time.Hour)})
	m.must(command.KindMemberAdd, command.MemberAdd{Member: sent, Token: [32]byte{2}})
	v := m.f.View()
	defer v.Close()
	got, _ := v.Member(sent.ID)
	want := tables.Member{ID: sent.ID, Name: "sent", Site: "sent", Addr: "sent", SMTP: "sent", Host: "sent", Serial: "sent",
		JoinedFrom: "sent", Key: "sent", // set by the member that admits the host
		Since: m.now, Joined: m.now, Token: &[32]byte{2}}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got row\n%+v, want\n%+v", got, want)
	}
}
