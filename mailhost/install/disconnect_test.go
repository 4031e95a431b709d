package install

import (
	"context"
	"net"
	"net/textproto"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/system"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/replication"
	"mailraft/mailhost/statedir"
)

func TestDisconnectListsUnreplicatedDisabledAccounts(t *testing.T) {
	passive := api.DatabaseCopy{Replication: &api.Replication{}}
	if err := checkDisabledAccounts("DB1", passive); err != nil {
		t.Errorf("complete copy: got %v, want no error", err)
	}

	passive.Replication.Exceptions = &api.Exceptions{Count: 1, Disabled: 1, Named: []api.Exception{{Mailbox: "carl", Disabled: true}}}
	if err := checkDisabledAccounts("DB1", passive); err == nil || !strings.Contains(err.Error(), "carl") {
		t.Errorf("got %v, want an error that names the account", err)
	}
}

func TestDisconnectListsQuarantinedMail(t *testing.T) {
	if err := checkQuarantine(nil); err != nil {
		t.Errorf("no quarantined mail: got %v, want no error", err)
	}

	quarantine := &api.Quarantine{Count: 1, Named: []api.QuarantinedMail{{Mailbox: "carl", Messages: 2}}}
	if err := checkQuarantine(quarantine); err == nil || !strings.Contains(err.Error(), "carl") {
		t.Errorf("got %v, want an error that names the mailbox", err)
	}
}

func TestDisconnectRefusesWhileThisServerHasAKeptArchive(t *testing.T) {
	for _, c := range []struct{ isKept, isHere bool }{{isKept: true, isHere: true}, {isKept: true}, {isHere: true}} {
		s := newJoinedServer(t, "a")
		own := &s.member.Status.Databases[0].Copies[1]
		own.Replication, own.DataThrough = &api.Replication{}, mail.At(time.Now().Add(time.Hour))
		h, err := newHost(t.Context(), s.options)
		s.Must(err)
		s.Must(h.loadDovecot())

		archive := replication.RemovedMailbox{User: "carl", Path: "/srv/carl.mailraft-former-1", IsKept: c.isKept}
		dir := system.Path(h.dovecot.StateDir + "/mailboxes")
		s.Must(os.MkdirAll(dir, 0o700))
		s.Must(statedir.Store(statedir.Dir(dir), replication.RemovedUsersFile, []replication.RemovedMailbox{archive}))
		if c.isHere {
			s.Must(os.MkdirAll(system.Path(archive.Path), 0o700))
		}

		err = Disconnect(t.Context(), s.options)
		if want := c.isKept && c.isHere; (err != nil) != want || want && !strings.Contains(err.Error(), archive.Path) {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}

func TestDisconnectFailsEarlyIfMailIsStuckInPostfix(t *testing.T) {
	for _, queue := range []string{"deferred", "hold"} {
		s := newJoinedServer(t, "a")
		s.Outputs["postqueue -j"] = `{"queue_name": "` + queue + `", "queue_id": "4C1B2DE52D"}` + "\n"
		h := &host{Options: s.options}
		var err error
		h.saved, err = hostconfig.ReadHost()
		s.Must(err)

		synctest.Test(t, func(t *testing.T) {
			h.ctx = t.Context()
			if err := h.drainPostfix(); err == nil || !strings.Contains(err.Error(), "Transfer the Postfix queue") {
				t.Errorf("mail in %s: got %v, want an error that suggests a fix", queue, err)
			}
		})
		if slices.Contains(s.Changes, "postfix stop") {
			t.Errorf("with mail in %s, Postfix was stopped", queue)
		}
	}
}

// If mail is submitted between two runs, the second must not start a Postfix that
// would store it in mailboxes that are no longer replicated.
func TestRepeatedDisconnectDoesNotDeliverToTheRemovedCopy(t *testing.T) {
	if testing.Short() {
		t.Skip("waits between checks of the Postfix queue")
	}

	for _, tt := range []struct {
		name          string
		queued        int    // in the members, once the first run has stopped Postfix
		failsAt       string // the command that interrupts the first run
		startsPostfix bool
	}{
		{name: "while waiting for the members", queued: 1, failsAt: "systemctl disable --now " + hostconfig.Service, startsPostfix: true},
		{name: "after restoring the routes", failsAt: "systemctl try-restart postfix"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newJoinedServer(t, "a")
			db := &s.member.Status.Databases[0]
			db.Copies[1].Replication, db.Copies[1].DataThrough = &api.Replication{}, mail.At(time.Now().Add(time.Hour))

			ctx, interrupt := context.WithCancel(t.Context())
			defer interrupt()
			run, wasStarted := system.Run, false
			system.Run = func(cmd *exec.Cmd) error {
				switch strings.Join(cmd.Args, " ") {
				case tt.failsAt:
					if interrupt(); tt.queued == 0 {
						return ctx.Err()
					}
				case "systemctl stop postfix":
					s.Outputs["postfix status"] = "exit status 1\n"
					if ctx.Err() == nil {
						s.member.Status.Queue.Messages = tt.queued
					}
				case "systemctl start postfix":
					if transport := s.Postconf("-xh", "virtual_transport"); !strings.HasPrefix(transport, "mailraft:") {
						t.Errorf("Postfix was started on the removed copy with virtual_transport = %s", transport)
					}
					s.Outputs["postfix status"], s.Outputs["postqueue -j"], wasStarted = "", "", true
				}
				return run(cmd)
			}

			if err := Disconnect(ctx, s.options); err == nil {
				t.Fatal("the first run succeeded")
			}

			db.Copies, s.member.Status.Queue.Messages = db.Copies[:1], 0
			s.Outputs["postqueue -j"] = `{"queue_name": "maildrop", "queue_id": "4C1B2DE52D"}` + "\n"
			if err := Disconnect(t.Context(), s.options); (err == nil) != tt.startsPostfix || wasStarted != tt.startsPostfix {
				t.Errorf("the rerun returned %v; Postfix was started: %t", err, wasStarted)
			}
		})
	}
}

func TestDisconnectRefusesWhileAServerIsMoving(t *testing.T) {
	for member, name := range []string{"b", "a"} {
		s := newJoinedServer(t, "b")
		s.member.Status.Members[member].Address = net.JoinHostPort(spareAddr, "8025")

		err := s.expectNoChange(t, func() error { return Disconnect(t.Context(), s.options) })
		if want := "copy set DB1 " + name; err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}

func TestRefusedDisconnectLeavesPostfixEnabled(t *testing.T) {
	s := newJoinedServer(t, "a")
	db := &s.member.Status.Databases[0]
	db.Copies[1].Replication, db.Copies[1].DataThrough = &api.Replication{}, mail.At(time.Now().Add(time.Hour))
	db.Quarantine = &api.Quarantine{Count: 1, Named: []api.QuarantinedMail{{Mailbox: "carl", Messages: 2}}}

	if err := Disconnect(t.Context(), s.options); err == nil || slices.Contains(s.Changes, "systemctl disable --now postfix") {
		t.Errorf("got %v after running %q; want an error, with Postfix still enabled", err, s.Changes)
	}
}

// The passive server's member sends its bounces to the local Postfix.
func TestDisconnectKeepsPostfixRunningWhileTheMembersHaveMail(t *testing.T) {
	for status, want := range map[string][]string{"": nil, "exit status 1\n": {"systemctl start postfix"}} {
		s := newJoinedServer(t, "a")
		s.member.Status.Queue.Messages, s.Outputs["postfix status"] = 1, status

		ctx, interrupt := context.WithCancel(t.Context())
		s.options.Screen = interruptAt{text: "waiting until", interrupt: interrupt}
		err := Disconnect(ctx, s.options)
		changes := slices.DeleteFunc(s.Changes, func(command string) bool { return !strings.Contains(command, "post") })
		if err == nil || !slices.Equal(changes, want) {
			t.Errorf("got %v after running %q; want to wait after running %q", err, changes, want)
		}
	}
}

func TestDisconnectOnlyStartsPostfixIfItsFilterLeadsToAMember(t *testing.T) {
	for replyToEHLO, wantsStart := range map[string]bool{"250 mx": true, "500 Unknown command": false} {
		s := newJoinedServer(t, "a")
		s.Postconf("-e", "virtual_transport=mailraft:[127.0.0.1]:10025")
		s.Outputs["postfix status"] = "exit status 1\n"
		h, err := newHost(t.Context(), s.options)
		s.Must(err)
		s.Must(h.loadDovecot())
		h.status.Queue.Messages = 1

		dial := system.DialWith
		system.DialWith = func(d *net.Dialer, ctx context.Context, network, addr string) (net.Conn, error) {
			if addr != "127.0.0.1:10025" {
				return dial(d, ctx, network, addr)
			}
			client, server := net.Pipe()
			go func() {
				filter := textproto.NewConn(server)
				for _, reply := range []string{"220 mx", replyToEHLO} {
					_ = filter.PrintfLine("%s", reply)
					_, _ = filter.ReadLine()
				}
			}()
			return client, nil
		}

		s.Must(h.drainMembers())
		if slices.Contains(s.Changes, "systemctl start postfix") != wantsStart {
			t.Errorf("with the reply %q, ran %q", replyToEHLO, s.Changes)
		}
	}
}
