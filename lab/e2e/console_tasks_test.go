//go:build e2e

package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"mime"
	"net/smtp"
	"net/url"
	"strconv"
	"strings"
	"testing"

	"mailraft/admin/api"
)

// TestConsoleTasks does an operator's daily tasks in a browser, using a console that
// runs on m1's host. Like TestConsole, it doesn't run in parallel.
func TestConsoleTasks(t *testing.T) {
	b := startBoundary(t, slowTakeover)
	provider := startSink(t)
	longReply := "450 4.2.0 " + strings.Repeat("try again later, ", 12) + "see https://help.partner.test/" + strings.Repeat("x", 90)
	b.cli("directory", "domain", "add", "partner.test", "--next-hop", "smtp://"+startServer(t, longReply))
	b.cli("directory", "domain", "add", "customer.test", "--next-hop", "smtp://"+provider.addr)
	b.cli("directory", "application", "add", "shop", "--network", "127.0.0.0/8")
	v := b.startConsole("--socket", b.Members[0].Socket)

	v.findPastedSubjects()
	v.suspendEmptyQueue(provider)
	v.relayAgain(provider)
	v.followQueueLinks()
	v.deleteMessage()
	v.correctSetting()
	v.compareRequestWithCLI()
	v.loseOwnMember()
}

// send submits a message to the nth member.
func (v *visitor) send(n int, to, subject string) {
	v.t.Helper()
	text := "Subject: " + mime.QEncoding.Encode("utf-8", subject) + "\r\n\r\nHello\r\n"
	v.eventually("the member is ready", func() error {
		c, err := smtp.Dial(v.Members[n].SMTP)
		if err != nil {
			return err
		}
		defer c.Close()
		return errors.Join(c.Mail("anna@sender.test"), c.Rcpt(to))
	})
	if err := smtp.SendMail(v.Members[n].SMTP, nil, "anna@sender.test", []string{to}, []byte(text)); err != nil {
		v.t.Fatal(err)
	}
}

// search opens the results of a search, once they include subject.
func (v *visitor) search(text, subject string) {
	v.t.Helper()
	v.eventually(fmt.Sprintf("%q finds %q", text, subject), func() error { // search results don't update live
		v.open("messages?q="+url.QueryEscape(text), 1280)
		return v.check(fmt.Sprintf(`document.querySelector("main tbody")?.textContent.includes(%q)`, subject))
	})
}

// openSubject opens the page of the newest message with the given subject.
func (v *visitor) openSubject(subject string) {
	v.t.Helper()
	v.search(subject, subject)
	v.call("main tbody a", "click()")
	v.awaitText("#life", "Accepted by")
}

// confirm completes the open dialog, whose preview must contain the given text.
func (v *visitor) confirm(preview string) {
	v.t.Helper()
	v.fill("reason", "a test")
	v.submitDialog(preview)
}

// checkLayout checks the current page at the widths of a phone and a laptop.
func (v *visitor) checkLayout(name string) {
	v.t.Helper()
	for _, width := range []int64{390, 1280} {
		v.checkWidth(name, width)
	}
}

// findPastedSubjects searches for subjects that look like addresses, times or markup.
func (v *visitor) findPastedSubjects() {
	v.t.Helper()
	searches := [][2]string{ // the subject, and another text that finds it
		{"Build failed in <div> tag", "in <div> tag"},
		{"Password reset for dave@example.test", "dave@example.test"},
		{"Alert: host 10.1.2.3 is down since 23:59", "10.1.2.3"},
		{"Backup of 2027-01-09T14:30:00Z", "backup"},
		{"Welcome to Acme™", "bob@example.test Welcome to Acme"},
		{"L’été au café", "l'ete CAFE"},
		{"ΛΟΓΑΡΙΑΣΜΟΣ", "λογαριασμός"},
	}
	for _, s := range searches {
		v.send(0, "bob@example.test", s[0])
	}

	for _, s := range searches {
		for _, text := range s {
			v.search(text, s[0])
			if out := v.cli("message", "track", text, "-o", "json"); strings.Count(out, `"accepted":`) != 1 {
				v.t.Errorf("message track %q does not find one message:\n%s", text, out)
			}
		}
	}
}

// suspendEmptyQueue suspends a queue before any mail arrives for it.
func (v *visitor) suspendEmptyQueue(provider *sink) {
	v.t.Helper()
	v.open("queues", 1280)
	v.clickDialog(`[href$="suspend?choose"]`)
	key := v.evaluate(fmt.Sprintf(`[...document.querySelectorAll("dialog option")].find(o => o.text.includes(%q)).value`, provider.addr))
	v.fill("key", key)
	v.confirm(provider.addr)

	v.send(0, "carol@customer.test", "Your receipt")
	v.openSubject("Your receipt")
	v.awaitText("#message-state", "Suspended")
	v.awaitText("#life", "a test")

	v.cli("queue", "resume", key)
	v.awaitText("#message-state", "Relayed")
	v.awaitText("#message-facts", "relayed")
}

// relayAgain resubmits the message that suspendEmptyQueue relayed and left open.
func (v *visitor) relayAgain(provider *sink) {
	v.t.Helper()
	v.clickDialog(`#message-state [href$="/resend?relayed"]`)
	v.awaitText("dialog [data-go]", "Resubmit 1 delivery")

	v.open("requests", 1280)
	v.clickDialog(`main [href$="/requests/relayed"]`)
	v.fill("application", "shop")
	v.fill("start", "2100-01-01")
	v.awaitText("dialog label:has([name=start]) .error", "in the future")
	v.fill("start", "20 minutes")
	v.awaitText("dialog code", "20 minutes")
	v.fill("confirm", v.evaluate(`document.querySelector("dialog label:has([name=confirm]) b").textContent`))
	v.confirm("1 delivery")

	v.eventually("the provider has the message twice", func() error {
		if n := len(provider.messages()); n != 2 {
			return fmt.Errorf("%d messages", n)
		}
		return nil
	})
}

// followQueueLinks checks that each count leads to as many rows, and holds an application.
func (v *visitor) followQueueLinks() {
	v.t.Helper()
	const total = 61 // more than a page
	for i := range total {
		v.send(i%3, "dan@partner.test", fmt.Sprintf("Offer %d %s", i, strings.Repeat("with a very long subject ", 8)))
	}

	for by, want := range map[string]int{"destination": total, "application": total, "error": total, "member": 21} {
		v.open("queues?by="+by, 1280)
		v.awaitText("#queues-total", fmt.Sprintf("%d messages will be retried", total))
		v.awaitText("#queues-list tbody tr", strconv.Itoa(want))
		v.checkLayout("queues?by=" + by)
		if got := v.countRows(`#queues-list a[href*="/messages"]`); got != want {
			v.t.Errorf("the first link by %s lists %d messages, want %d", by, got, want)
		}
	}

	v.open("queues?by=application", 1280)
	v.clickDialog("#queues-list [data-dialog]")
	v.confirm("61 messages are currently queued")
	v.awaitText("#queues-list", "suspended")
	v.openSubject("Offer 60")
	v.awaitText("#life", "shop is suspended")
	v.checkLayout("messages/ID")
	v.cli("queue", "resume", "--application", "shop")
}

// countRows follows a link to a list of messages, and counts the rows on all its pages.
func (v *visitor) countRows(link string) (rows int) {
	v.t.Helper()
	const maxPages = 5
	for range maxPages {
		next := v.evaluate(fmt.Sprintf(`document.querySelector(%q)?.href ?? ""`, link))
		if next == "" {
			break
		}
		v.open(strings.TrimPrefix(next, v.base), 1280)
		v.checkLayout("messages")
		n, _ := strconv.Atoi(v.evaluate(`String(document.querySelectorAll("main [data-row]").length)`))
		rows, link = rows+n, `main p > a.button[href*="after"]`
	}
	return rows
}

// deleteMessage suspends, resumes and deletes a queued message, and then tries again.
func (v *visitor) deleteMessage() {
	v.t.Helper()
	v.openSubject("Offer 60")
	v.clickDialog(`#message-state [href$="/suspend"]`)
	v.confirm("until you resume it")
	v.awaitText("#message-state", "Suspended")
	if text, err := v.Text("#life"); err != nil || strings.Contains(text, "Next attempt") {
		v.t.Errorf("a suspended message has a next attempt: %v\n%s", err, text)
	}
	v.clickDialog(`#message-state [href$="/resume"]`)
	v.confirm("will resume")

	v.clickDialog(`#message-state [href$="/remove"]`)
	link := v.evaluate(`document.querySelector('#message-state [href$="/remove"]').cloneNode(true).outerHTML`)
	v.confirm("will not be notified")
	v.awaitText("#message-state", "Deleted")

	v.call("main", fmt.Sprintf(`insertAdjacentHTML("beforeend", %q)`, link)) // as on a page that's out of date
	v.call(`main > [href$="/remove"]`, "click()")
	v.awaitElement("dialog [data-refusal]")
	v.call("dialog [data-close]", "click()")
	if err := v.check(`!document.querySelector("dialog").open`); err != nil {
		v.t.Error(err)
	}
	v.checkProblems("status of 4")
}

// correctSetting mistypes a value, while someone else changes the same setting.
func (v *visitor) correctSetting() {
	v.t.Helper()
	v.open("settings", 1280)
	v.clickDialog(`[href$="/settings/safety-net-hold-time"]`)
	v.fill("value", "3 dais")
	v.awaitText("dialog label:has([name=value]) .error", "3 dais")
	v.awaitElement("dialog [data-go]:disabled")

	v.fill("value", "3 days")
	v.fill("reason", "a long weekend")
	v.awaitText("dialog .preview", "from 2d to 3d")
	v.cli("config", "set", "safety-net-hold-time=2 weeks")
	v.call("dialog [data-go]:enabled", "click()")
	v.awaitText("dialog .preview", "from 14d to 3d")
	v.awaitText("#topics tr:has([href$=safety-net-hold-time]) .changed", "14d")
	v.checkProblems("status of 409")
}

// compareRequestWithCLI resubmits a mailbox's mail while a member is down.
func (v *visitor) compareRequestWithCLI() {
	v.t.Helper()
	const total = 9
	for i := range total {
		v.send(i%3, "erin@example.test", fmt.Sprint("Minutes ", i))
	}
	v.eventually("the mail is delivered", func() error {
		if out := v.cli("message", "list", "--recipient", "erin@example.test", "-o", "id"); strings.TrimSpace(out) != "" {
			return errors.New(out)
		}
		return nil
	})
	v.makeLeader(v.Members[0])
	v.cli("config", "set", "shadow-resubmit-time-span=5s", "unresponsive-primary-timeout=1h")
	v.kill(v.Members[2])
	v.open("", 1280)
	v.awaitText("#events", "m3 stopped responding")
	v.checkLayout("overview")

	v.open("requests", 1280)
	v.clickDialog(`main [href$="/requests/new"]`)
	v.fill("recipient", "erin@example.test")
	v.fill("allow_duplicates", "true")
	v.awaitText("dialog [data-go]:enabled", fmt.Sprintf("Resubmit %d deliveries", total))
	v.confirm("will be resubmitted")
	v.awaitText("#requests-list", "erin@example.test")
	v.call("#requests-list tbody a", "click()")
	v.awaitElement("#progress-now")

	id := v.evaluate(`location.pathname.split("/").pop()`)
	v.eventually("the console and the command line agree about a request that waits", func() error {
		var doc api.OneRequest
		if err := json.Unmarshal([]byte(v.cli("resubmit", "show", id, "-o", "json")), &doc); err != nil || len(doc.Waiting) == 0 {
			return errors.Join(err, fmt.Errorf("nothing is waiting: %+v", doc))
		}
		row := v.cli("resubmit", "list")
		page, err := v.Text("#progress-now")
		page = strings.Join(strings.Fields(page), " ")
		for _, want := range []string{"done " + doc.Percent(), fmt.Sprint("sent ", doc.Total.Sent), doc.Waiting[0].Describe()} {
			if !strings.Contains(page, want) || !strings.Contains(row, doc.Percent()) || doc.Total.Sent != total*2/3 {
				return fmt.Errorf("want %q in %q and %q", want, page, row)
			}
		}
		return err
	})
	v.checkLayout("requests/ID")

	v.clickDialog(`#request-state [href$="/cancel"]`)
	v.awaitText("dialog", fmt.Sprintf("%d deliveries of request %s will not be resubmitted", total/3, id))
}

// loseOwnMember kills the only member that the console talks to.
func (v *visitor) loseOwnMember() {
	v.t.Helper()
	for _, path := range []string{"databases", "requests", "settings", ""} {
		v.open(path, 1280)
		v.checkLayout(path)
	}
	v.checkProblems()
	v.kill(v.Members[0])
	v.awaitText("[data-offline] [data-lost]", "Member m1 is down or not responding, but the others may be fine")
}
