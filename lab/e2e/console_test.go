//go:build e2e

package e2e

import (
	"bufio"
	"errors"
	"flag"
	"fmt"
	"net/smtp"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/lab/internal/browser"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
)

// pictures is set by "make pictures".
var pictures = flag.String("pictures", "", "write pictures of the console to this `directory`")

// visitor is an administrator who uses the console in a browser.
type visitor struct {
	*boundary
	*browser.Browser
	base string // URL of the overview
}

// visitConsole runs "mailraft console" as a remote administrator, and opens it
// in a browser.
func (b *boundary) visitConsole() *visitor {
	b.t.Helper()
	dir := filepath.Join(b.t.TempDir(), "identity")
	address := b.clusterAddr(b.Members[0])
	token := strings.TrimSpace(b.cli("boundary", "token", "--role", "client", "-o", "id"))
	if out, code := b.runRemote(dir, token, "boundary", "enroll", "--name", "anna", "--token", "-", address); code != 0 {
		b.t.Fatalf("enroll: %s", out)
	}
	return b.startConsole("--addr", address, "--identity", dir)
}

// startConsole runs "mailraft console" with args, and opens it in a browser.
func (b *boundary) startConsole(args ...string) *visitor {
	b.t.Helper()
	cmd := exec.CommandContext(b.ctx, b.Exe, append([]string{"console"}, args...)...)
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		b.t.Fatal(err)
	}
	b.t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	lines := bufio.NewScanner(out)
	lines.Scan()
	key, ok := strings.CutPrefix(lines.Text(), "Console: ")
	if !ok {
		b.t.Fatalf("the console printed %q", lines.Text())
	}
	v := &visitor{boundary: b}
	if v.Browser, err = browser.Start(b.ctx); err != nil {
		b.t.Fatal(err)
	}
	v.do(chromedp.Navigate(key))
	v.awaitElement("#headline")
	if v.base, err = browser.Read(v.Browser, chromedp.Location()); err != nil {
		b.t.Fatal(err)
	}
	return v
}

func (v *visitor) do(actions ...chromedp.Action[chromedp.Void]) {
	v.t.Helper()
	if err := v.Run(actions...); err != nil {
		v.t.Fatal(err)
	}
}

// press sends keystrokes to the page.
func (v *visitor) press(keys ...string) {
	v.t.Helper()
	v.eventually("the script handles keys", func() error { return v.check(`document.querySelector("body > dialog")`) })
	for _, k := range keys {
		v.do(chromedp.KeyEvent(k))
	}
}

// awaitText waits until an element contains want, without reloading the page.
func (v *visitor) awaitText(selector, want string) {
	v.t.Helper()
	v.eventually(fmt.Sprintf("%s contains %q", selector, want), func() error {
		text, err := v.Text(selector)
		if err == nil && !strings.Contains(text, want) {
			err = errors.New(text)
		}
		return err
	})
}

// check returns an error unless a JavaScript expression is true.
func (v *visitor) check(expression string) error {
	isTrue, err := browser.Read(v.Browser, chromedp.Evaluate[bool]("!!("+expression+")"))
	if err == nil && !isTrue {
		err = fmt.Errorf("%s is false", expression)
	}
	return err
}

func (v *visitor) awaitElement(selector string) {
	v.t.Helper()
	v.eventually(selector+" is visible", func() error {
		return v.check(fmt.Sprintf(`document.querySelector(%q)?.checkVisibility()`, selector))
	})
}

// call waits for an element and calls one of its methods. The lookup and the
// call happen in the same script, because a live region could replace the
// element at any time.
func (v *visitor) call(selector, method string) {
	v.t.Helper()
	v.eventually(selector+" exists", func() error {
		return v.check(fmt.Sprintf(`(e => { if (e) e.%s; return e; })(document.querySelector(%q))`, method, selector))
	})
}

// open opens a page in a window of the given width, and checks that nothing is
// cut off or broken.
func (v *visitor) open(path string, width int64) {
	v.t.Helper()
	v.do(chromedp.Navigate(v.base + path))
	v.awaitElement("main h1")
	v.checkWidth(path, width)
}

// checkWidth resizes the window and checks that the current page still fits.
func (v *visitor) checkWidth(path string, width int64) {
	v.t.Helper()
	if err := v.Resize(width, 900); err != nil {
		v.t.Fatal(err)
	}
	v.eventually("the width is known", func() error { // fails while the page or its style sheet is loading
		if err := v.check(fmt.Sprintf(`innerWidth === %d && document.readyState === "complete"`, width)); err != nil {
			return err
		}
		pixels, err := v.Overflow()
		if pixels > 0 {
			v.t.Errorf("/%s is %d pixels wider than a window of %d", path, pixels, width)
		}
		return err
	})
}

// checkPages opens the standard pages and any extra paths at several window
// widths, ending on the overview.
func (v *visitor) checkPages(more ...string) {
	v.t.Helper()
	for _, path := range append([]string{"queues", "queues?by=error", "messages", "databases", "requests", "settings"}, more...) {
		v.open(path, 800)
		v.checkWidth(path, 1440)
	}
	v.open("", 390)
	v.checkWidth("", 800)
	v.checkWidth("", 1440)
}

// dirForPictures returns a directory with a readable name if -pictures is set,
// because the console shows its path. Otherwise it returns "".
func dirForPictures(t *testing.T) string {
	if *pictures == "" {
		return ""
	}
	dir := filepath.Join(os.TempDir(), "dev")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

// takePicture saves a screenshot if -pictures is set.
func (v *visitor) takePicture(name string) {
	v.t.Helper()
	if *pictures == "" {
		return
	}
	if err := v.Screenshot(filepath.Join(*pictures, name+".png")); err != nil {
		v.t.Error(err)
	}
}

// checkProblems reports the browser's errors, other than the expected ones. The browser
// also logs each request that the console refuses.
func (v *visitor) checkProblems(expected ...string) {
	v.t.Helper()
	for _, p := range v.Problems() {
		if !slices.ContainsFunc(expected, func(text string) bool { return strings.Contains(p, text) }) {
			v.t.Errorf("error in the browser console: %s", p)
		}
	}
}

// sendMail sends messages to the databases, and a few to a next hop that won't
// accept them.
func (b *boundary) sendMail(count int) {
	b.t.Helper()
	for i := range count {
		to := fmt.Sprintf("user%d@%s", i%7, []string{"example.test", "example.test", "sales.test", "partner.test"}[i%4])
		text := fmt.Sprintf("From: Anna <anna@sender.test>\r\nTo: %s\r\nSubject: Invoice %d for December\r\nMessage-ID: <%d@sender.test>\r\n\r\nHello\r\n", to, i, i)
		b.eventually("a message is accepted", func() error {
			return smtp.SendMail(b.Members[i%len(b.Members)].SMTP, nil, "anna@sender.test", []string{to}, []byte(text))
		})
	}
}

// TestConsole monitors and manages a cluster from a browser. It doesn't run in
// parallel with other tests, because the browser shows an error if a busy
// machine delays a page by a few seconds.
func TestConsole(t *testing.T) {
	b := startWithOptions(t, loopback.Options{Dir: dirForPictures(t), Params: map[string]string{"failover-after": "3s"}})
	v := b.visitConsole()
	v.awaitText("#steps", "Send a test message")
	v.checkPages()

	b.cli("database", "add", "DB2", "--copy", "a=maildir:"+b.copyDir("DB2", "a"), "--copy", "b=maildir:"+b.copyDir("DB2", "b"))
	b.cli("directory", "domain", "add", "sales.test", "--any-mailbox", "--database", "DB2")
	b.cli("directory", "domain", "add", "partner.test", "--next-hop", "smtp://"+startDeferringServer(t))
	b.sendMail(80)
	b.awaitHealthyCopy("DB2", "b")
	defer b.sendInBackground(b.newSender(0, 3, 50*time.Millisecond))()

	v.awaitText("#flow", "DB2") // the page has been open the whole time
	v.checkPages()
	v.awaitText("#flow", "DB1")
	if *pictures != "" {
		time.Sleep(3 * time.Minute) // the charts gain a point every minute
	}
	v.takePicture("overview")

	v.searchMessage()
	v.updateRows()
	v.suspendQueue()
	v.openDialogInTab()
	v.activateCopy()
	v.findResubmittedMail()
	v.changeHoldTime()
	v.showLongWords()
	v.submitStaleDialog()
	v.watchMembers()
	v.watchMailboxServers()
	v.checkProblems()
	v.watchFrozenMembers()
	v.openTabs()
}

// copyDir returns the directory that holds a database copy's mailboxes.
func (b *boundary) copyDir(database, copy string) string {
	return filepath.Join(b.mailDir(), database, copy)
}

// searchMessage searches for a message using only the keyboard.
func (v *visitor) searchMessage() {
	v.t.Helper()
	v.press("/", "i", "n", "v", "o", "i", "c", "e", " ", "3", kb.Enter)
	v.awaitText("main tbody", "Invoice 3 for December")
	v.press("j", kb.Enter)
	v.awaitText("#life", "Accepted by")
	v.takePicture("message")
}

// updateRows reorders a list while one of its buttons has focus. The button
// must still refer to the same item.
func (v *visitor) updateRows() {
	v.t.Helper()
	v.evaluate(`import(document.querySelector("script[type=module]").src).then(script => window.updateRegion = script.updateRegion); ""`)
	v.eventually("the script is imported", func() error { return v.check("window.updateRegion") })
	focused := v.evaluate(`(() => {
		const row = name => "<tr><td><a href=/NAME>NAME</a><form action=/NAME/resume><button>Resume</button></form></td></tr>".replaceAll("NAME", name);
		const list = document.createElement("div"), show = (...names) => updateRegion(list, "<table><tbody>" + names.map(row).join("") + "</tbody></table>");
		document.querySelector("main").append(list);
		show("a", "b", "c");
		const button = list.querySelector("[action='/b/resume'] button"), seen = [];
		button.focus();
		for (const names of [["b", "c"], ["c", "b"], ["d", "c", "a", "b"], ["a"]]) {
			show(...names);
			seen.push(list.innerText.replace(/Resume|\s/g, "") + ":" + (document.activeElement.closest("form")?.getAttribute("action") ?? "none"));
		}
		list.remove();
		return seen.join(" ");
	})()`)
	if want := "bc:/b/resume cb:/b/resume dcab:/b/resume a:none"; focused != want {
		v.t.Errorf("rows and focus after each change: %s, want %s", focused, want)
	}
}

// suspendQueue suspends and resumes a queue using only the keyboard.
func (v *visitor) suspendQueue() {
	v.t.Helper()
	v.press("g", "q")
	v.awaitText("#queues-list", "try again later")
	const suspendLink = `#queues-list a[data-dialog][href*="key=relay"]` // other queues come and go
	v.call(suspendLink, "focus()")
	v.press(kb.Enter)
	v.awaitText("dialog", "No mail will be delivered to")
	v.press("m", "a", "i", "n", "t", "e", "n", "a", "n", "c", "e", kb.Enter)
	v.awaitText("#queues-list", "suspended by client:anna: maintenance")
	if out := v.cli("queue", "list"); !strings.Contains(out, "suspended") {
		v.t.Errorf("the queue is not suspended:\n%s", out)
	}
	v.call(`#queues-list form[action*="/resume"] button`, "focus()")
	v.press(kb.Enter)
	v.awaitElement(suspendLink)
}

// activateCopy previews and activates another database copy using the keyboard.
func (v *visitor) activateCopy() {
	v.t.Helper()
	v.receiveLatePreview()
	v.open("databases", 1440)
	v.call(`a[href*="/DB2/activate?copy=b"]`, "focus()")
	v.press(kb.Enter)
	v.awaitText("dialog", "deliveries since")
	v.call("dialog input[name=reason]", `value = "replacing a disk in the mailbox server"`)
	v.takePicture("activate")
	v.call("dialog [data-go]", "focus()")
	v.press(kb.Enter)
	v.awaitText("#databases-list", "copy b active since")
	v.awaitActiveCopy("DB2", "b")
	v.checkPages("requests/1")
}

// findResubmittedMail searches for a message using the words a helpdesk caller
// might give, both in the console and on the command line.
func (v *visitor) findResubmittedMail() {
	v.t.Helper()
	const subject, words = "Rechnung für März", "berta lieferant märz since yesterday"
	v.eventually("a message is accepted", func() error {
		text := "Subject: =?iso-8859-1?Q?Rechnung_f=FCr_M=E4rz?=\r\n\r\nHello\r\n"
		return smtp.SendMail(v.Members[0].SMTP, nil, "office@lieferant.test", []string{"berta@sales.test"}, []byte(text))
	})
	awaitRows := func(result string) { // if the client had to repeat the message, it may have several rows
		v.eventually("each message has one row, which says "+result, func() error {
			out := v.cli(append([]string{"message", "track"}, strings.Fields(words)...)...)
			if rows := strings.Count(out, subject); rows == 0 || rows != strings.Count(out, result+"  ") { // a whole cell
				return errors.New(out)
			}
			return nil
		})
	}
	awaitRows("delivered")
	v.cli("resubmit", "add", "--recipient", "berta@sales.test", "--start", "yesterday")
	awaitRows("delivered, resubmitted: already in the mailbox")
	v.eventually("the console's member has applied it", func() error {
		v.open("messages?q="+url.QueryEscape(words), 390)
		return v.check(`document.querySelector("main tbody")?.textContent.includes("a resubmission found it in the mailbox")`)
	})
	v.awaitText("main tbody", subject)
}

// showLongWords opens the pages for a message whose addresses and subject have
// no spaces to wrap at.
func (v *visitor) showLongWords() {
	v.t.Helper()
	word := strings.Repeat("w", 60)
	from, to := word+"@"+word+".test", word+"@partner.test"
	v.eventually("a message is accepted", func() error {
		return smtp.SendMail(v.Members[0].SMTP, nil, from, []string{to}, []byte("Subject: "+word+word+"\r\n\r\nHello\r\n"))
	})
	v.eventually("the console's member has applied it", func() error { // search results don't update live
		v.open("messages?q="+from, 800)
		return v.check(fmt.Sprintf(`document.querySelector("main tbody")?.textContent.includes(%q)`, word))
	})
	v.press("j", kb.Enter)
	v.awaitText("#life", "Accepted by")
	v.checkWidth("messages/ID", 800)
	v.checkWidth("messages/ID", 1440)
}

// submitStaleDialog tries to bounce the message that showLongWords left open,
// but someone else gets there first.
func (v *visitor) submitStaleDialog() {
	v.t.Helper()
	v.clickDialog(`#message-state [href$="/bounce"]`)
	v.call("dialog input[name=reason]", `value = "too late"`) // without an input event, which would refresh the preview
	v.cli("message", "bounce", v.evaluate(`location.pathname.split("/").pop()`))
	v.call("dialog [data-go]:enabled", "click()")
	v.awaitText(".toast", "no changes made")
	if err := v.check(`!document.querySelector("dialog").open`); err != nil {
		v.t.Error(err)
	}
	v.checkProblems("status of 409")
}

// evaluate runs JavaScript in the page, and returns the resulting text.
func (v *visitor) evaluate(script string) (text string) {
	v.t.Helper()
	v.eventually("the page runs a script", func() (err error) { // fails while the page reloads
		text, err = browser.Read(v.Browser, chromedp.Evaluate[string](script))
		return err
	})
	return text
}

// openDialogInTab opens a dialog as a standalone page, and checks that its
// preview still updates.
func (v *visitor) openDialogInTab() {
	v.t.Helper()
	v.do(chromedp.Navigate(v.base + "requests/new"))
	v.awaitElement("main form[data-preview]")
	v.fill("start", "2d")
	v.awaitText("main code", "--start 2d")
}

// receiveLatePreview changes a value in a dialog twice. The first preview
// arrives last and must be ignored.
func (v *visitor) receiveLatePreview() {
	v.t.Helper()
	v.open("requests", 1440)
	v.clickDialog(`main [href$="/requests/new"]`)
	v.evaluate(`{ const real = fetch; window.fetch = async (...request) => {
		window.fetch = real;
		const reply = await real(...request);
		return new Promise(resolve => window.release = () => resolve(reply));
	}; "" }`)
	v.fill("start", "2d")
	v.eventually("the first preview is on its way", func() error {
		if v.evaluate(`typeof release`) != "function" {
			return errors.New("no request")
		}
		return nil
	})
	v.fill("start", "1d")
	v.awaitText("dialog code", "--start 1d")
	v.evaluate(`release(); ""`)
	v.do(chromedp.Sleep(200 * time.Millisecond)) // for a page that shows it by mistake
	if text, err := v.Text("dialog code"); err != nil || !strings.Contains(text, "1d") {
		v.t.Errorf("the dialog shows a stale preview: %s %v", text, err)
	}
	v.fill("start", "")
	v.awaitElement("dialog [data-go]:enabled")
}

// openTabs opens the overview in more tabs than the browser allows connections to
// the console, and checks that they all load.
func (v *visitor) openTabs() {
	v.t.Helper()
	v.evaluate(`window.tabs = Array.from({ length: 8 }, () => window.open("./")); ""`)
	v.eventually("all tabs are loaded", func() error {
		const isLoaded = "tab => tab.document.readyState === 'complete' && tab.document.querySelector('#headline')"
		if n := v.evaluate("String(tabs.filter(" + isLoaded + ").length)"); n != "8" {
			return errors.New("only " + n)
		}
		return nil
	})
}

// watchFrozenMembers keeps the overview open while all members hang without
// closing their connections.
func (v *visitor) watchFrozenMembers() {
	v.t.Helper()
	signal := func(s syscall.Signal) {
		for _, m := range v.Members {
			if err := m.Signal(s); err != nil {
				v.t.Fatal(err)
			}
		}
	}
	signal(syscall.SIGSTOP)
	v.awaitText("[data-offline] [data-lost]", "No updates")
	v.eventually("the tab shows the outage", func() error { return v.check(`document.title.includes("out of date")`) })
	signal(syscall.SIGCONT)
	v.awaitText("body:not([data-offline]) #headline", "Mail is flowing")
	v.eventually("the tab shows the recovery", func() error { return v.check(`document.title.includes("Mail is flowing")`) })
}

// watchMailboxServers keeps the overview open while database copies fail.
func (v *visitor) watchMailboxServers() {
	v.t.Helper()
	restore := v.removeCopy("DB2", "b")
	v.awaitText("#headline", "DB2 is running on copy a")
	v.awaitText("#events", "DB2 was activated on copy a")
	restore()
	restore = v.removeCopy("DB1", "a")
	v.awaitText("#headline", "DB1 is not receiving mail")
	v.checkPages()
	restore()
	v.awaitText("#headline", "Mail is flowing")
}

// removeCopy makes a database copy fail until restore is called.
func (v *visitor) removeCopy(database, copy string) (restore func()) {
	v.t.Helper()
	dir := v.copyDir(database, copy)
	rename := func(from, to string) {
		if err := os.Rename(from, to); err != nil {
			v.t.Fatal(err)
		}
	}
	rename(dir, dir+"-away")
	return func() { rename(dir+"-away", dir) }
}

// watchMembers keeps the overview open while members are killed, including the
// one the console is connected to.
func (v *visitor) watchMembers() {
	v.t.Helper()
	v.open("", 1440)
	v.awaitText("#seen", "seen from m1")
	v.kill(v.Members[0])
	v.awaitText("#headline", "m1 is down")
	v.awaitText("#members", "Unreachable")
	v.takePicture("member-down")
	v.checkPages()
	v.open("queues", 1440)
	v.kill(v.Members[1])
	v.awaitText("#outdated", "m3 cannot reach a majority")
	v.checkPages()
	v.awaitText("#headline", "m3 is not accepting mail and cannot reach m1 or m2")
	v.awaitText("#answers", "mailraft serve --config /")
	if text, err := v.Text("#members"); err != nil || strings.Contains(text, "Drain") {
		v.t.Errorf("without a quorum, the page offers changes: %v\n%s", err, text)
	}
	v.startMember(v.Members[0])
	v.startMember(v.Members[1])
	v.awaitText("#members", "Drain")
}
