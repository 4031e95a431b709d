//go:build e2e

package member

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net"
	"net/http"
	"net/smtp"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/hashicorp/go-hclog"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/member/boundary"
)

// marks lists the searchable strings in the marked message, under the names
// used in store/DESIGN.md.
var marks = []struct{ name, text string }{
	{name: "sender", text: "mark-sender"},
	{name: "recipient", text: "mark-recipient"},
	{name: "subject", text: "mark-subject"},
	{name: "body", text: "mark-body"},
	{name: "mailbox", text: "mark-mailbox"},
}

// findings holds all of the data read from each location, keyed by the
// location's name in store/DESIGN.md.
type findings map[string][]byte

func (f findings) add(place string, data []byte) { f[place] = append(f[place], data...) }

// listMarks returns the names of the marks found in each location, formatted as
// in store/DESIGN.md.
func (f findings) listMarks() map[string]string {
	lists := map[string]string{}
	for place, data := range f {
		var names []string
		for _, mark := range marks {
			if bytes.Contains(data, []byte(mark.text)) {
				names = append(names, mark.name)
			}
		}
		lists[place] = cmp.Or(strings.Join(names, ", "), "nothing")
	}
	return lists
}

// The table in store/DESIGN.md must match where a message's data actually
// appears, both before and after the hold times expire.
func TestPersonalDataIsWhereTheDocumentSays(t *testing.T) {
	wantBefore, wantAfter := readPersonalDataTable(t)
	h := newTestBoundary(t, 1)
	h.propose(command.KindConfigure, command.Configure{Set: map[string]string{"reject-message-on-shadow-failure": "false"}})
	mailbox := directory.Mailbox{Address: "mark-mailbox@example.test", Database: "DB1", Aliases: []string{"alias@example.test"}}
	h.propose(command.KindDirectory, command.Directory{Mailboxes: []directory.Mailbox{mailbox}})
	h.stop(0)
	h.startWithLogFile()
	clients := h.enrollEachRole()
	id := h.sendMarked()
	h.until("the message has a tracking record", func() bool {
		found, err := h.any().tracker.SearchAll(h.ctx, api.Filter{IDs: []mail.ID{id}, Limit: 1})
		return err == nil && len(found.Items) == 1
	})
	// A search also finds messages in the state, so the tracker may not have stored the record yet.
	if err := h.any().tracker.Follow(h.ctx); err != nil {
		t.Fatal(err)
	}
	before := h.queryEachRoute(clients, id)
	h.stop(0) // writes the tracking records to their files
	if err := h.readFiles(before); err != nil {
		t.Fatal(err)
	}
	if got := before.listMarks(); !maps.Equal(got, wantBefore) {
		t.Errorf("before the hold times, found\n%q, want\n%q", got, wantBefore)
	}

	// Keep the member running from here on, because a restart replaces some files.
	// A second message goes into the newest ones.
	h.configs[0].Log.EraseInterval = 500 * time.Millisecond
	h.startWithLogFile()
	h.sendMarked()
	unreachable := tables.Copy{Name: "a", Addr: "lmtp://127.0.0.1:1"}
	h.propose(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB2", Copies: []tables.Copy{unreachable}})
	mailbox = directory.Mailbox{Address: "away@example.test", Database: "DB2"}
	h.propose(command.KindDirectory, command.Directory{Mailboxes: []directory.Mailbox{mailbox}})
	h.submit(0, []byte("\r\n"), mailbox.Address) // a queued message mustn't keep the expired ones on disk
	h.propose(command.KindConfigure, command.Configure{Set: map[string]string{"safety-net-hold-time": "1s", "tracking-hold-time": "0"}})
	h.awaitFiles(wantAfter)
	after := h.queryEachRoute(clients, id)
	h.stop(0)
	if err := h.readFiles(after); err != nil {
		t.Fatal(err)
	}
	if got := after.listMarks(); !maps.Equal(got, wantAfter) {
		t.Errorf("after the hold times, found\n%q, want\n%q", got, wantAfter)
	}
}

// readPersonalDataTable returns the table's two columns, keyed by location.
func readPersonalDataTable(t *testing.T) (before, after map[string]string) {
	text, err := os.ReadFile("../store/DESIGN.md")
	if err != nil {
		t.Fatal(err)
	}
	_, table, _ := strings.Cut(string(text), "| After the hold times |\n")
	before, after = map[string]string{}, map[string]string{}
	for _, row := range regexp.MustCompile(`(?m)^\| (.*) \| (.*) \| (.*) \|$`).FindAllStringSubmatch(table, -1) {
		place := strings.ReplaceAll(row[1], "`", "")
		before[place], after[place] = row[2], row[3]
	}
	return before, after
}

func (h *testBoundary) logPath() string { return filepath.Join(h.dir, "log") }

// startWithLogFile starts the first member, logging to a file at the default level.
func (h *testBoundary) startWithLogFile() {
	log, err := os.OpenFile(h.logPath(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		h.t.Fatal(err)
	}
	h.t.Cleanup(func() { log.Close() })
	m, err := Start(h.configs[0], hclog.New(&hclog.LoggerOptions{Level: hclog.Info, Output: log}), func(err error) { panic(err) })
	if err != nil {
		h.t.Fatal(err)
	}
	h.members[0] = m
	h.t.Cleanup(func() {
		if h.members[0] == m {
			m.Stop()
		}
	})
	h.ready()
}

// enrollEachRole returns one client per role, named "the-<role>".
func (h *testBoundary) enrollEachRole() map[tables.Role]*http.Client {
	clients := map[tables.Role]*http.Client{}
	addr := h.configs[0].Cluster.Listen
	for _, role := range tables.ClientRoles {
		token, err := h.any().NewToken(h.ctx, api.TokenRequest{Role: role, MaxUses: 1, TTL: mail.Duration(time.Hour.Milliseconds())})
		dir := filepath.Join(h.dir, string(role))
		if err = errors.Join(err, boundary.Enroll(h.ctx, dir, "the-"+string(role), addr, token)); err != nil {
			h.t.Fatal(err)
		}
		dial, err := boundary.DialAPI(dir)
		if err != nil {
			h.t.Fatal(err)
		}
		transport := &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return dial(ctx, addr) }}
		h.t.Cleanup(transport.CloseIdleConnections)
		clients[role] = &http.Client{Transport: transport}
	}
	return clients
}

// sendMarked sends the marked message to an address and an alias, and waits
// until the sender has success DSNs for both.
func (h *testBoundary) sendMarked() (id mail.ID) {
	h.until("the message is accepted", func() bool {
		var err error
		id, err = tryMarked(h.any().smtpPorts.Addrs()[0])
		if err != nil {
			h.t.Log(err)
		}
		return err == nil
	})
	h.until("the sender has the notices", func() bool {
		var about []byte
		for _, notice := range h.readDSNs() {
			if bytes.Contains(notice, []byte(id.String())) {
				about = append(about, notice...)
			}
		}
		return bytes.Count(about, []byte("Action: delivered")) >= 2
	})
	h.awaitFinished()
	return id
}

func tryMarked(addr string) (id mail.ID, err error) {
	c, err := smtp.Dial(addr)
	if err != nil {
		return id, err
	}
	defer c.Close()
	var reply string
	for _, step := range []struct {
		line string
		code int
	}{
		{line: "EHLO client.test", code: 250},
		{line: "MAIL FROM:<mark-sender@example.test>", code: 250},
		{line: "RCPT TO:<mark-recipient@example.test> NOTIFY=SUCCESS", code: 250},
		{line: "RCPT TO:<alias@example.test> NOTIFY=SUCCESS", code: 250},
		{line: "DATA", code: 354},
		{line: "From: mark-sender@example.test\r\nTo: mark-recipient@example.test\r\nSubject: mark-subject\r\n\r\nmark-body\r\n.", code: 250},
	} {
		if err := c.Text.PrintfLine("%s", step.line); err != nil {
			return id, err
		}
		if _, reply, err = c.Text.ReadResponse(step.code); err != nil {
			return id, err
		}
	}
	return mail.ParseID(reply[strings.LastIndex(reply, " ")+1:])
}

func (h *testBoundary) readDSNs() (notices [][]byte) {
	paths, _ := filepath.Glob(filepath.Join(h.mail(), "example.test", "mark-sender", "new", "*"))
	for _, path := range paths {
		notice, err := os.ReadFile(path)
		if err != nil {
			h.t.Fatal(err)
		}
		notices = append(notices, notice)
	}
	return notices
}

// queryEachRoute calls every route in the OpenAPI document with each role, and
// returns the responses. It also checks that a request is logged whenever its
// response contains a mark.
func (h *testBoundary) queryEachRoute(clients map[tables.Role]*http.Client, id mail.ID) findings {
	var document struct{ Paths map[string]map[string]any }
	text, err := os.ReadFile("../docs/reference/openapi.json")
	if err = errors.Join(err, json.Unmarshal(text, &document)); err != nil {
		h.t.Fatal(err)
	}
	for _, path := range []string{"/metrics", "/readyz", "/livez"} {
		document.Paths[path] = map[string]any{"get": nil}
	}
	found := findings{}
	for pattern, methods := range document.Paths {
		path := strings.NewReplacer("{id}", id.String(), "{name}", "DB1", "{host}", "host", "{op}", "retry").Replace(pattern)
		for method := range methods {
			for role, client := range clients {
				for _, query := range []string{"", "?state=all&detail=true", "?id=" + id.String()} {
					request := strings.ToUpper(method) + " " + path + query
					reply := h.sendRequest(client, request)
					found.add("role "+string(role), reply)
					if bytes.Contains(reply, []byte("mark-")) {
						h.checkLogged("the-"+string(role), request)
					}
				}
			}
		}
	}
	return found
}

func (h *testBoundary) sendRequest(client *http.Client, request string) []byte {
	method, target, _ := strings.Cut(request, " ")
	var body io.Reader
	if method == http.MethodPost {
		body = strings.NewReader(`{"dry_run":true}`)
	}
	r, err := http.NewRequestWithContext(h.ctx, method, "http://member"+target, body)
	if err != nil {
		h.t.Fatal(err)
	}
	reply, err := client.Do(r)
	if err != nil {
		h.t.Fatal(err)
	}
	defer reply.Body.Close()
	text, err := io.ReadAll(reply.Body)
	if err != nil {
		h.t.Fatalf("%s: %v", request, err)
	}
	return text
}

func (h *testBoundary) checkLogged(name, request string) {
	log, err := os.ReadFile(h.logPath())
	if err != nil {
		h.t.Fatal(err)
	}
	if !regexp.MustCompile(name + `.* request="` + regexp.QuoteMeta(request) + `"`).Match(log) {
		h.t.Errorf("log doesn't show that %s sent %s", name, request)
	}
}

// awaitFiles waits until the running member's files contain only the expected
// marks. To avoid waiting for minutes, it triggers content sweeps itself and
// writes the log entries that an idle leader eventually would.
func (h *testBoundary) awaitFiles(want map[string]string) {
	var difference string
	defer func() { h.t.Log(difference) }()
	h.until("expired mail leaves the files", func() bool {
		for range 20 {
			h.propose(command.KindConfigure, command.Configure{Set: map[string]string{"safety-net-hold-time": "1s"}})
		}
		v := h.any().fsm.View()
		_, err := h.any().repair.Sweep(v, v.Tables.Applied().Time)
		v.Close()
		found := findings{}
		if err = errors.Join(err, h.readFiles(found)); err != nil { // the member is writing or deleting a file
			difference = err.Error()
			return false
		}
		difference = ""
		for place, got := range found.listMarks() {
			if got != want[place] {
				difference += fmt.Sprintf("%s has: %s\n", place, got)
			}
		}
		time.Sleep(h.configs[0].Log.EraseInterval)
		return difference == ""
	})
}

// readFiles adds the log, the DSNs and the entire data directory to found.
func (h *testBoundary) readFiles(found findings) error {
	log, err := os.ReadFile(h.logPath())
	if err != nil {
		return err
	}
	found.add("journal", log)
	found.add("notices to the sender", bytes.Join(h.readDSNs(), nil))
	dir := os.DirFS(h.configs[0].Dir)
	return fs.WalkDir(dir, ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		place := "other files"
		if store := regexp.MustCompile(`^(content|state|raft|tracking)/`).FindString(path); store != "" {
			place = store
		}
		data, err := fs.ReadFile(dir, path)
		found.add(place, data)
		if err == nil && strings.HasSuffix(path, ".sst") {
			data, err = unpackTable(data)
			found.add(place, data)
		}
		return err
	})
}

// unpackTable returns the keys and values in a compressed Pebble file,
// including deleted and overwritten ones.
func unpackTable(file []byte) (rows []byte, err error) {
	var options pebble.Options
	options.EnsureDefaults()
	table, err := sstable.NewMemReader(file, options.MakeReaderOptions())
	if err != nil {
		return nil, err
	}
	defer table.Close()
	all, err := table.NewIter(sstable.NoTransforms, nil, nil, sstable.AssertNoBlobHandles)
	if err != nil {
		return nil, err
	}
	for row := all.First(); row != nil; row = all.Next() {
		value, _, err := row.Value(nil)
		if err != nil {
			return nil, errors.Join(err, all.Close())
		}
		rows = append(append(rows, row.K.UserKey...), value...)
	}
	return rows, all.Close()
}
