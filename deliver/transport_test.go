package deliver

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

type fakeProber struct{ Transport }

func (fakeProber) Probe(_ context.Context, addr directory.Addr) error {
	return errors.New("probed " + addr.String())
}

func TestProbeUsesTransportOfScheme(t *testing.T) {
	transports := map[string]Transport{"lmtp": fakeProber{}, "smtp": struct{ Transport }{}}
	for addr, want := range map[string]string{
		"lmtp://mx.example": "probed lmtp://mx.example",
		"smtp://mx.example": "not supported for this address type",
		"maildir:/mail":     "not supported for this address type",
		"":                  "not supported for this address type",
	} {
		if err := Probe(t.Context(), transports, directory.Addr(addr)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: error %v, want %q", addr, err, want)
		}
	}
}

func TestStampSaysWhetherTheMailboxMayHaveTheMessage(t *testing.T) {
	id, origin := mail.NewID(2e12, 9, 0), mail.NewID(1e12, 5, 0)
	mailbox, repeated := Destination{Database: "DB1", Activation: 3}, []Recipient{{MayBeDuplicate: true}}
	for name, c := range map[string]struct {
		job  Job
		want mail.Stamp
	}{
		"first delivery":    {Job{ID: id, Destination: mailbox}, mail.Stamp{ID: id, Activation: 3}},
		"resubmission":      {Job{ID: id, Origin: origin, Destination: mailbox, Recipients: repeated}, mail.Stamp{ID: origin, Activation: 3, Repeated: true}},
		"again":             {Job{ID: id, Origin: origin, Destination: mailbox, Recipients: repeated, AllowDuplicates: true}, mail.Stamp{ID: origin, Activation: 3}},
		"other mail system": {Job{ID: id, Recipients: repeated}, mail.Stamp{}},
	} {
		if got, _ := mail.ReadStamp(bytes.NewReader(c.job.AddedHeader())); got != c.want {
			t.Errorf("%s: the stamp is %+v, want %+v", name, got, c.want)
		}
	}
}
