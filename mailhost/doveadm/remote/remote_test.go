package remote

import (
	"context"
	"errors"
	"io"
	"net"
	"syscall"
	"testing"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/sshlink"

	"github.com/hashicorp/go-hclog"
)

// newPeer returns a Peer whose helper only supports surveys.
func newPeer(t *testing.T) *Peer {
	probe, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	probe.Close()
	port := sshlink.Port{BindAddr: "127.0.0.1", Number: probe.Addr().(*net.TCPAddr).Port - 1}
	config := sshlink.Config{Port: port, Secret: "secret"}

	helper := &handler{surveyor: doveadm.Surveyor{StateDir: t.TempDir()}}
	serve := func(_ context.Context, stream io.ReadWriteCloser, _ string) {
		sshlink.ServeCalls(stream, Service, helper, func() {})
	}
	read := func(context.Context) (sshlink.Config, error) { return config, nil }
	server := sshlink.Server{Logger: hclog.NewNullLogger(), ReadConfig: read, Subsystems: map[string]sshlink.Subsystem{Service: serve}}
	go server.Serve(t.Context())

	conn, err := config.Dial(t.Context(), port.BindAddr)
	for errors.Is(err, syscall.ECONNREFUSED) { // not listening yet
		conn, err = config.Dial(t.Context(), port.BindAddr)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return &Peer{Conn: conn}
}

func TestSurveyAfterTheLastAccountIsRemoved(t *testing.T) {
	p, one := newPeer(t), []doveadm.Location{{User: "ann"}}
	for i, locations := range [][]doveadm.Location{one, one, nil, nil, one} {
		got, err := p.Survey(t.Context(), doveadm.SurveyRequest{Locations: locations})
		if err != nil || len(got.Fingerprints) != len(locations) {
			t.Errorf("survey %d: got %d fingerprints, %v; want %d", i, len(got.Fingerprints), err, len(locations))
		}
	}
}
