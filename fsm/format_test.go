package fsm

import (
	"slices"
	"testing"

	"mailraft/fsm/command"
	"mailraft/fsm/params"
	"mailraft/fsm/tables"
)

// Entries in the next format are only admitted once every member has reported
// that it supports the format. Entries that this release doesn't recognize are
// never admitted, unless they're skippable.
func TestAdmit(t *testing.T) {
	const next, unknown = command.Kind(126), command.Kind(125)
	formatByKind[next] = Format + 1
	handlers[next] = handler(func(*tables.Tx, command.Mark) command.Result { return command.Result{Count: 1} })
	defer func() { delete(formatByKind, next); delete(handlers, next) }()
	m := newMachine(t)
	admits := func(kind command.Kind, want bool) {
		t.Helper()
		e, err := command.Encode(kind, command.Mark{})
		if err != nil {
			t.Fatal(err)
		}
		b := m.f.Admit(e, nil)
		if (b == nil) != want {
			t.Errorf("kind %d: %q", kind, b)
		}
		if b == nil {
			return
		}
		if a, err := command.DecodeResult(b); err != nil || a.Rejected == nil || a.Rejected.Permanent() {
			t.Errorf("kind %d: %+v, %v", kind, a, err)
		}
	}
	m.boundary()
	admits(command.KindAccept, true)
	admits(next, false)
	admits(unknown, false)
	admits(unknown|command.KindSkippable, true)
	for _, format := range []uint64{Format + 1, Format} { // the format never decreases
		e, err := command.Encode(command.KindUseFormat, command.UseFormat{Format: format})
		if err != nil {
			t.Fatal(err)
		}
		m.apply(e)
		admits(next, true)
		admits(unknown, false)
	}
}

// Release 0.9.0 founds a cluster without a format. Replaying its log must leave
// the field unset, or the state's hash would differ from that release's.
func TestFoundSetsTheFormat(t *testing.T) {
	for _, format := range []uint64{0, Format} {
		m := newMachine(t)
		m.boundaryInFormat(format)
		if got := m.f.Settings().Boundary.Format; got != format {
			t.Errorf("founded with format %d, but the state has %d", format, got)
		}
	}
}

// If a parameter didn't declare its format, upgraded members would accept it
// while older ones rejected it, and their states would diverge.
func TestParametersNameTheirFormat(t *testing.T) {
	for _, p := range params.Parameters {
		if p.SinceFormat < 1 || p.SinceFormat > Format {
			t.Errorf("%s: SinceFormat is %d, want 1 to %d; see \"Add a parameter\" in docs/development/extending.md",
				p.Name, p.SinceFormat, Format)
		}
	}
}

func TestNewParameterIsRejectedUntilItsFormatIsInUse(t *testing.T) {
	next, _ := params.Lookup("resubmit-rate")
	next.Name, next.SinceFormat, next.Exchange = "next-rate", Format+1, "7/s"
	present := params.Parameters
	params.Parameters = append(slices.Clone(present), next)
	defer func() { params.Parameters = present }()
	m := newMachine(t)
	m.boundary()
	set := command.Configure{Set: map[string]string{next.Name: "7/s"}}

	if a := m.do(command.KindConfigure, set); a.Rejected == nil || a.Rejected.Permanent() {
		t.Errorf("before the upgrade: got %+v, want a temporary rejection", a)
	}
	if _, ok := params.ExchangePreset(m.f.Settings().Boundary.UsesFormat)[next.Name]; ok {
		t.Error("the preset includes the parameter before the upgrade")
	}

	m.must(command.KindUseFormat, command.UseFormat{Format: Format + 1})
	m.must(command.KindConfigure, set)
	if got := m.f.Settings().Params.ResubmitRate; got != 7 {
		t.Errorf("after the upgrade: the rate is %d, want 7", got)
	}
}
