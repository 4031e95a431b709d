package main

import (
	"path/filepath"
	"slices"
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/internal/mail"

	"github.com/rogpeppe/go-internal/testscript"
)

// TestResubmitRelayedMail runs a script like those of TestScripts, with two more commands:
//
//	submit LOGIN RECIPIENT…    an application sends a message
//	provider accepts|rejects   all mail for next hops is relayed, or fails with a bounce
func TestResubmitRelayedMail(t *testing.T) {
	b, stop, err := newBoundary()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = stop() })

	uploads := byte(0)
	upload := func(from string, to ...string) mail.Submission {
		uploads++
		content := mail.Content{ID: mail.ContentID{0: uploads}, Size: 100, NotAfter: b.now.Add(time.Minute)}
		envelope := mail.Envelope{ReversePath: from, Recipients: to, Relay: true}
		return mail.Submission{Content: content, Envelope: envelope, Primary: m1, Holders: []mail.MemberID{m1, m2, m3}}
	}
	submit := func(_ *testscript.TestScript, _ bool, args []string) {
		s := upload(args[0]+"@app.test", args[1:]...)
		s.Trace = mail.Trace{User: args[0], Application: args[0], Client: mail.Client{Kind: mail.UserClient, Name: args[0]}}
		b.must(command.KindAccept, command.Accept{Submission: s})
	}
	provider := func(_ *testscript.TestScript, _ bool, args []string) {
		v := b.f.View()
		queued := slices.Collect(v.AllActive())
		v.Close()
		for _, m := range queued {
			r := mail.AttemptResult{ID: m.ID}
			for i, rc := range m.Recipients {
				switch {
				case rc.NextHop == "":
				case args[0] == "accepts":
					r.Outcomes = append(r.Outcomes, mail.Outcome{Recipient: i, Result: mail.Relayed})
				default:
					r.Outcomes = append(r.Outcomes, mail.Outcome{Recipient: i, Result: mail.Failed})
					r.Bounce = new(upload("", m.Envelope.ReversePath))
				}
			}
			b.must(command.KindReport, command.Report{Member: m.Primary, Reports: []mail.AttemptResult{r}})
		}
	}

	script, err := filepath.Abs("../../testdata/cli/relayed/resubmit.txt")
	if err != nil {
		t.Fatal(err)
	}
	testscript.Run(t, testscript.Params{
		Files: []string{script},
		Setup: func(e *testscript.Env) error {
			socket := filepath.Join(e.WorkDir, "m1.sock")
			done, err := b.listen(socket)
			if err == nil {
				e.Defer(done)
			}
			e.Setenv("MAILRAFT_SOCKET", socket)
			e.Values["boundary"] = b
			return err
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"mailraft": succeeds, "exits": exits, "happens": happens, "submit": submit, "provider": provider,
		},
	})
}
