package install

import (
	"io"
	"testing"

	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/hosttest"
)

func TestLeavingAPairWithoutSystemdDeletesTheReplicationSettings(t *testing.T) {
	h := hosttest.New(t, hosttest.BaseSite)
	h.Must(system.RemoveAll("/run/systemd/system"))
	setPort := func(port int) {
		h.Must(SetUpDovecot(t.Context(), SetupOptions{Out: io.Discard, Edit: func(o *dovecot.Options) { o.DoveadmPort = port }}))
	}

	setPort(12345)
	h.Must(hostconfig.WriteSync(doveadm.Server{}, &hostconfig.Sync{Database: "DB1"}))
	setPort(0)

	if left, err := hostconfig.ReadSync(doveadm.Server{}); left != nil || err != nil {
		t.Errorf("got %+v, %v; want no replication settings", left, err)
	}
}
