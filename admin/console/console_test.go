package console

import (
	"bufio"
	"encoding/json"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// fakeMember serves canned API responses and records the changes that it receives.
type fakeMember struct {
	mu      sync.Mutex
	replies map[string]any // by method and path
	orders  []string       // guarded by mu; method, path and body
	asked   map[string]int // guarded by mu; number of requests by path
	role    string         // the role in the client's certificate, or empty for the local socket
}

func (f *fakeMember) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.asked[r.URL.Path]++
	w.Header().Set(api.HeaderRole, f.role)
	body, _ := io.ReadAll(r.Body)
	isDryRun := strings.Contains(string(body), `"dry_run":true`)
	if r.Method == http.MethodPost && !isDryRun {
		f.orders = append(f.orders, r.URL.Path+" "+string(body))
	}
	reply, ok := f.replies[r.Method+" "+r.URL.Path]
	if reply == any(http.ErrAbortHandler) {
		if !isDryRun {
			panic(http.ErrAbortHandler) // closes the connection without a reply
		}
		reply = api.Change{Count: 1}
	}
	if !ok {
		w.WriteHeader(http.StatusNotFound)
		reply = map[string]any{"error": api.NotFoundf("there is no %s", r.URL.Path)}
	}
	_ = json.NewEncoder(w).Encode(reply)
}

// takeChanges returns the changes received since the last call.
func (f *fakeMember) takeChanges() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	list := f.orders
	f.orders = nil
	return list
}

// countRequests returns the number of requests received for path.
func (f *fakeMember) countRequests(path string) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.asked[path]
}

func (f *fakeMember) set(request string, reply any) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.replies[request] = reply
}

const now = mail.Time(1_800_000_000_000)

// newStatus returns a healthy cluster's status.
func newStatus() api.Status {
	yes := api.StatusAnswer{Value: api.ValueOK, Short: "Yes", Text: "All is well.", Since: now.Add(-1e12)}
	st := api.Status{Index: 9, Time: now, Health: "healthy", Headline: api.Headline{Value: api.ValueOK, Text: "Mail flows."},
		Answers: api.Answers{Accepted: yes, Delivered: yes, Protected: yes}, Boundary: api.BoundaryInfo{Name: "example", Opened: true, Voters: 3, VotersUp: 3, Tolerance: 1},
		Member: api.MemberStatus{ID: 1, Name: "m1", Leader: 1}, Queue: api.QueueTotals{Messages: 3, Deferred: 1, Oldest: now - 60_000}}
	for i, name := range []string{"m1", "m2", "m3"} {
		st.Members = append(st.Members, api.MemberInfo{ID: mail.MemberID(i + 1), Name: name, State: "up", Role: api.RoleVoter, DiskFree: 5 << 30, DiskTotal: 10 << 30, Refill: &api.Refill{}})
		st.Flow.In = append(st.Flow.In, api.Inflow{Member: name, Rate: 4, State: "up"})
	}
	st.Flow.Out = []api.Outflow{{Queue: "db/DB1", Rate: 11, State: "up"}, {Queue: "relay/smtp://partner.test:25", State: "down", Waiting: 1, Note: "connection refused"}}
	d := api.Database{Name: "DB1", Active: "a", Activation: 4}
	for _, name := range []string{"a", "b"} {
		c := api.DatabaseCopy{Health: &api.CopyHealth{Healthy: true}}
		c.Name, c.Addr = name, directory.Addr("lmtp://mbx-"+name+".test:24")
		d.Copies = append(d.Copies, c)
	}
	st.Databases = []api.Database{d}
	return st
}

// testID is the queue ID of the fake member's message.
var testID = mail.NewID(now, 7, 0)

func newMessage() api.Message {
	return api.Message{ID: testID, State: api.StateDeferred, Sender: "anna@sender.test", Subject: "<script>alert(1)</script>", MessageID: "<1@sender.test>", Accepted: now - 60_000,
		NextAttempt: now + 60_000, Primary: "m1", RecipientsTotal: 1, FirstRecipient: "bob@example.test",
		Detail: &api.MessageDetail{Holders: []string{"m1", "m2"}, Recipients: []api.Recipient{{Address: "bob@example.test", State: "pending", Destination: "db/DB1"}},
			Events: []api.Event{{Time: now - 60_000, Event: "RECEIVE", Member: "m1", Text: "192.0.2.1"},
				{Time: now - 30_000, Event: "DEFER", Member: "m1", Server: "mbx.test:24", TLS: "TLS 1.3", Text: "452 4.2.2 mailbox full", Times: 2}}}}
}

func newFakeMember() *fakeMember {
	m := newMessage()
	hours := []api.CoverageHour{{Hour: now - 7_200_000, Deliveries: 10, Bytes: 1 << 20}, {Hour: now - 3_600_000, Deliveries: 20, Bytes: 2 << 20}}
	queue := api.Queue{Name: "db/DB1", Messages: 3, Recipients: 3, Deferred: 3, LastError: "452 4.2.2 mailbox full"}
	request := api.Request{ID: "8", State: "running", Database: "DB1", End: now, Matched: 10, Sent: 5, Delivered: 2}
	return &fakeMember{asked: map[string]int{}, replies: map[string]any{
		"GET /v1/status":                      newStatus(),
		"GET /v1/events":                      api.List[api.BoundaryEvent]{Items: []api.BoundaryEvent{{Time: now - 600_000, Kind: "member-down", Text: "Member m3 stopped responding"}, {Time: now - 700_000, Object: "database", Name: "DB1", Text: "DB1 was activated on copy a"}}},
		"GET /v1/rates":                       api.Rates{Start: now - 3_600_000, Step: 60_000, Accepted: []float64{-1, 2, 4}, Delivered: []float64{-1, 2, 4}, Deferred: []float64{-1, 0, 0}, Queue: []int{-1, 3, 3}},
		"GET /v1/safetynet":                   api.CoverageList{Items: []api.Coverage{{Database: "DB1", Deliveries: 30, Bytes: 3 << 20, Hours: hours, Missing: []api.MissingMail{{Copy: "b", Start: now - 1_800_000, Deliveries: 12}}}}},
		"GET /v1/queues":                      api.List[api.Queue]{Items: []api.Queue{queue}},
		"GET /v1/queues/summary":              api.List[api.QueueGroup]{Items: []api.QueueGroup{{Name: "452 4.2.2 mailbox full", Messages: 3}}},
		"GET /v1/tracking":                    api.Tracked{Items: []api.Message{m}},
		"GET /v1/messages":                    api.List[api.Message]{Items: []api.Message{m}},
		"GET /v1/messages/" + testID.String(): api.OneMessage{Message: m},
		"GET /v1/requests":                    api.List[api.Request]{Items: []api.Request{request}},
		"GET /v1/requests/8":                  api.OneRequest{Request: request, Total: api.RequestTotal{Matched: 10, Sent: 5, Delivered: 2}},
		"POST /v1/queues/suspend":             api.Change{Count: 1},
		"POST /v1/members/m2/drain":           api.Change{Count: 1},
		"POST /v1/queues/retry":               api.Change{Count: 1},
		"POST /v1/requests/cancel":            api.Change{Count: 1, Warnings: []string{"3 messages will be deleted"}},
		"POST /v1/requests":                   api.AddedRequest{ID: "9", Plan: &api.Plan{Total: api.RequestTotal{Sent: 12}}},
		"POST /v1/databases/DB1/activate":     api.Activation{Request: "9", Start: now - 1_800_000, Plan: &api.Plan{Total: api.RequestTotal{Sent: 12}}},
	}}
}

// testConsole is a console with one fake member and a logged-in browser.
type testConsole struct {
	t       *testing.T
	member  *fakeMember
	browser http.Client
	host    string // http://127.0.0.1:PORT
	base    string // URL prefix of every page
	keys    chan string
}

// serve handles requests until the test ends, and returns the socket's path.
func (f *fakeMember) serve(t *testing.T) string {
	t.Helper()
	socket := filepath.Join(t.TempDir(), "member.sock")
	listener, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: f}}
	server.Start()
	t.Cleanup(server.Close)
	return socket
}

func startConsole(t *testing.T) *testConsole {
	t.Helper()
	member := newFakeMember()
	c := enterConsole(t, Config{Clients: []*api.Client{api.NewClient(member.serve(t))}, By: "anna"})
	c.member = member
	return c
}

// enterConsole starts a console and logs a browser in.
func enterConsole(t *testing.T, config Config) *testConsole {
	t.Helper()
	c := &testConsole{t: t, keys: make(chan string, 10)}
	l, err := Listen(0)
	if err != nil {
		t.Fatal(err)
	}
	config.Announce = func(address string) { c.keys <- address }
	console := New(config, l)
	go console.Serve(t.Context(), l)
	c.host, c.base = "http://"+l.Addr().String(), "http://"+l.Addr().String()+console.access.pathPrefix
	c.browser.Jar, _ = cookiejar.New(nil)
	if code, text := c.get(<-c.keys); code != http.StatusOK {
		t.Fatalf("login failed: %s", text)
	}
	return c
}

func (c *testConsole) get(address string) (int, string) {
	c.t.Helper()
	r, err := c.browser.Get(address)
	if err != nil {
		c.t.Fatal(err)
	}
	defer r.Body.Close()
	b, err := io.ReadAll(r.Body)
	if err != nil {
		c.t.Fatal(err)
	}
	return r.StatusCode, string(b)
}

var tokenPattern = regexp.MustCompile(`name="token" value="(\w+)"`)

// post submits a form as a browser would. edit can modify the request before it's sent.
func (c *testConsole) post(path string, form url.Values, edit func(*http.Request)) (int, string) {
	c.t.Helper()
	r, err := http.NewRequest(http.MethodPost, c.base+path, strings.NewReader(form.Encode()))
	if err != nil {
		c.t.Fatal(err)
	}
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	r.Header.Set("Origin", c.host)
	r.Header.Set("Accept", "text/plain")
	if edit != nil {
		edit(r)
	}
	reply, err := c.browser.Do(r)
	if err != nil {
		c.t.Fatal(err)
	}
	defer reply.Body.Close()
	b, _ := io.ReadAll(reply.Body)
	return reply.StatusCode, string(b)
}

// token returns the CSRF token from a page's forms.
func (c *testConsole) token() string {
	c.t.Helper()
	_, page := c.get(c.base + "/queues")
	found := tokenPattern.FindStringSubmatch(page)
	if found == nil {
		c.t.Fatalf("no form has a token:\n%s", page)
	}
	return found[1]
}

func TestPagesShowTheBoundary(t *testing.T) {
	c := startConsole(t)
	suspendAll := "/queues/suspend?key=" + api.AllQueues
	pages := map[string][]string{
		"/": {
			"Mail flows.", "Is mail accepted?", "Member m3 stopped responding",
			"partner.test", "connection refused", "1 can fail", "30 deliveries",
		},
		"/queues":                               {"DB1", "452 4.2.2 mailbox full", "Suspend…", "Retry now"},
		"/queues?by=error":                      {"452 4.2.2 mailbox full"},
		"/messages":                             {"&lt;script&gt;alert(1)", "Deferred"},
		"/messages?q=anna@sender.test":          {"anna<wbr>@sender.test"},
		"/messages?by=destination&group=db/DB1": {"Showing only queued messages"},
		"/messages/" + testID.String(): {
			"Accepted by m1", "to disk on m1 and m2", "2 attempts deferred", "452 4.2.2 mailbox full", "Next attempt in 1 min",
		},
		"/databases":                     {"copy a active since", "at most 12 deliveries, ", "DB1 was activated on copy a"},
		"/requests":                      {"Resubmitting", "running"},
		"/requests/8":                    {"Request 8", "Cancel…"},
		"/keys":                          {"Find a message"},
		"/queues/suspend?key=db/DB1":     {"Suspend delivery to DB1", "3 messages are currently queued", "mailraft queue suspend db/DB1"},
		suspendAll:                       {"all destinations", "3 messages are currently queued"},
		"/databases/DB1/activate?copy=b": {"12 deliveries since", "mailraft database activate DB1 --copy b"},
		"/members/m2/drain":              {"m2 will stop accepting mail"},
		"/requests/new":                  {"Enter an address"},
		"/requests/8/cancel":             {"3 deliveries already in progress", "3 messages will be deleted"},
		"/messages/" + testID.String() + "/resend": {"12 deliveries will be resubmitted", "resubmit add " + testID.String()},
	}
	for _, path := range slices.Sorted(maps.Keys(pages)) {
		code, text := c.get(c.base + path)
		if code != http.StatusOK {
			t.Errorf("%s: HTTP status %d", path, code)
		}
		for _, want := range pages[path] {
			if !strings.Contains(text, want) {
				t.Errorf("%s does not contain %q:\n%s", path, want, text)
			}
		}
		if strings.Contains(text, "<script>alert") {
			t.Errorf("%s contains a subject that was not escaped", path)
		}
	}
	if orders := c.member.takeChanges(); orders != nil {
		t.Errorf("viewing pages made changes: %q", orders)
	}
}

func TestOtherPagesAndUsersCannotAct(t *testing.T) {
	c := startConsole(t)
	token := c.token()
	for name, attempt := range map[string]struct {
		token string
		edit  func(*http.Request)
	}{
		"without the cookie":            {token, func(r *http.Request) { c.browser.Jar = nil }},
		"with another host name":        {token, func(r *http.Request) { r.Host = "evil.test" }},
		"from a page of another origin": {token, func(r *http.Request) { r.Header.Set("Origin", "http://127.0.0.1:1") }},
		"without an origin":             {token, func(r *http.Request) { r.Header.Del("Origin") }},
		"without a token":               {"", nil},
		"with a wrong token":            {strings.Repeat("0", 64), nil},
	} {
		jar := c.browser.Jar
		code, _ := c.post("/queues/retry", url.Values{"token": {attempt.token}, "key": {"db/DB1"}}, attempt.edit)
		c.browser.Jar = jar
		if code != http.StatusForbidden && code != http.StatusMisdirectedRequest {
			t.Errorf("%s: HTTP status %d", name, code)
		}
	}
	if got := c.member.takeChanges(); got != nil {
		t.Errorf("a forbidden request made changes: %q", got)
	}
	if code, text := c.post("/queues/retry", url.Values{"token": {token}, "key": {"db/DB1"}}, nil); code != http.StatusOK {
		t.Errorf("the same request from our own page: %d %s", code, text)
	}
}

func TestLoginURLWorksOnce(t *testing.T) {
	c := startConsole(t)
	address := <-c.keys // for the next browser
	c.browser.Jar, _ = cookiejar.New(nil)
	if code, _ := c.get(c.base + "/"); code != http.StatusForbidden {
		t.Errorf("another browser without the login URL: got status %d, want 403", code)
	}
	if code, _ := c.get(address); code != http.StatusOK {
		t.Errorf("first use of a login URL: got status %d, want 200", code)
	}
	c.browser.Jar, _ = cookiejar.New(nil)
	if code, _ := c.get(address); code != http.StatusForbidden {
		t.Errorf("second use of a login URL: got status %d, want 403", code)
	}
}

func TestOnlyClientRoleIsOfferedActions(t *testing.T) {
	for role, mayAct := range map[tables.Role]bool{tables.RoleClient: true, tables.RoleReader: false} {
		t.Run(string(role), func(t *testing.T) {
			member := newFakeMember()
			member.role = string(role)
			c := enterConsole(t, Config{Clients: []*api.Client{api.NewClient(member.serve(t))}, By: "anna"})
			if _, text := c.get(c.base + "/queues"); strings.Contains(text, "Suspend…") != mayAct {
				t.Errorf("the page offers to suspend a queue: %t", !mayAct)
			}
			base, _ := url.Parse(c.base + "/")
			token := formToken(c.browser.Jar.Cookies(base)[0].Value) // a reader's pages have no form to take it from
			c.post("/queues/retry", url.Values{"token": {token}, "key": {"db/DB1"}}, nil)
			if orders := member.takeChanges(); (len(orders) > 0) != mayAct {
				t.Errorf("member received changes %q", orders)
			}
		})
	}
}

func TestNothingCanBeChangedWithoutAQuorum(t *testing.T) {
	c := startConsole(t)
	token := c.token()
	st := newStatus()
	st.Member.Leader, st.Member.StateAge = 0, 75_000
	c.member.set("GET /v1/status", st)
	for {
		if _, text := c.get(c.base + "/queues"); strings.Contains(text, "changes are disabled") {
			if strings.Contains(text, "Suspend…") {
				t.Error("the page offers an action that cannot be committed")
			}
			break
		} // otherwise the status is still cached
	}
	if code, _ := c.post("/queues/retry", url.Values{"token": {token}, "key": {"db/DB1"}}, nil); code != http.StatusForbidden {
		t.Errorf("an action without a quorum: HTTP status %d", code)
	}
}

// awaitRegion reads a page's event stream until region id contains want. It
// calls begin after the first update.
func (c *testConsole) awaitRegion(path, id, want string, begin func()) {
	c.t.Helper()
	_, page := c.get(c.base + path)
	if !strings.Contains(page, `id="`+id+`"`) {
		c.t.Fatalf("%s has no region %s", path, id)
	}
	r, err := c.browser.Get(c.host + regexp.MustCompile(`data-live-url="([^"]+)"`).FindStringSubmatch(page)[1])
	if err != nil {
		c.t.Fatal(err)
	}
	defer r.Body.Close()
	const maxUpdates = 10
	updates := 0
	for lines := bufio.NewScanner(r.Body); updates < maxUpdates && lines.Scan(); {
		var x region
		data, _ := strings.CutPrefix(lines.Text(), "data: ")
		if json.Unmarshal([]byte(data), &x) == nil && x.ID == id && strings.Contains(x.HTML, want) {
			return
		}
		if lines.Text() == "event: seen" {
			if updates++; updates == 1 {
				begin()
			}
		}
	}
	c.t.Errorf("%s: the region %s never contained %q", path, id, want)
}

func TestOpenPagesShowThatTheQuorumWasLost(t *testing.T) {
	for _, x := range []struct{ path, region, want string }{
		{"/", "stale", "(last contact)"},
		{"/queues", "outdated", "This page shows the state as of"},
		{"/messages?by=destination&group=db/DB1", "outdated", "This page shows the state as of"},
	} {
		t.Run(x.region, func(t *testing.T) {
			t.Parallel()
			c := startConsole(t)
			st := newStatus()
			st.Member.Leader, st.Member.StateAge = 0, 75_000
			c.awaitRegion(x.path, x.region, x.want, func() { c.member.set("GET /v1/status", st) })
		})
	}
}

// If the user retried a resubmission that had actually succeeded, the mail
// would arrive twice.
func TestPageShowsUnknownResultIfResponseIsLost(t *testing.T) {
	c := startConsole(t)
	form := url.Values{"token": {c.token()}, "key": {"db/DB1"}}
	c.member.set("POST /v1/queues/retry", http.ErrAbortHandler)
	_, page := c.post("/queues/retry", form, func(r *http.Request) { r.Header.Del("Accept") })
	if !strings.Contains(page, "Result unknown") {
		t.Errorf("the page does not say that the change may have been made:\n%s", page)
	}
}

func TestConsoleFallsBackToAnotherMemberAtStartup(t *testing.T) {
	socket := newFakeMember().serve(t)
	gone := api.NewClient(filepath.Join(t.TempDir(), "none"))
	c := enterConsole(t, Config{Clients: []*api.Client{gone}, Members: []api.MemberInfo{{Address: socket}}, Open: api.NewClient})
	if _, text := c.get(c.base + "/"); !strings.Contains(text, "Mail flows.") {
		t.Errorf("the page does not show the status of the other member:\n%s", text)
	}
}

func TestCookieAndPagesAreProtectedFromScriptsAndOtherSites(t *testing.T) {
	c := startConsole(t)
	r, err := c.browser.Get(<-c.keys)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	for header, wanted := range map[string][]string{
		"Set-Cookie":              {"HttpOnly", "SameSite=Strict"},
		"Content-Security-Policy": {"default-src 'none';", "script-src 'self';", "frame-ancestors 'none'"},
	} {
		for _, want := range wanted {
			if got := r.Header.Get(header); !strings.Contains(got, want) {
				t.Errorf("%s: %s is missing %s", header, got, want)
			}
		}
	}
}

func TestLongMessageListHasANextPage(t *testing.T) {
	c := startConsole(t)
	c.member.set("GET /v1/messages", api.List[api.Message]{Items: []api.Message{newMessage()}, More: true})
	if _, text := c.get(c.base + "/messages?by=destination&group=db/DB1"); !strings.Contains(text, "after="+testID.String()) {
		t.Errorf("the page seems to show all messages:\n%s", text)
	}
}

func TestALinkCannotOpenTheEventStream(t *testing.T) {
	c := startConsole(t)
	link, _ := http.NewRequest(http.MethodGet, c.base+"/live?page="+strings.TrimPrefix(c.base, c.host)+"/messages", nil)
	link.Header.Set("Accept", "text/html,*/*")
	r, err := c.browser.Do(link)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	if r.StatusCode != http.StatusNotAcceptable {
		t.Errorf("got response %s", r.Status)
	}
}

func TestEventStreamSendsOnlyWhatHasChanged(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for several page updates")
	}

	c := startConsole(t)
	_, page := c.get(c.base + "/")
	live := regexp.MustCompile(`data-live-url="([^"]+)"`).FindStringSubmatch(page)
	if live == nil {
		t.Fatal("the page has no event stream")
	}
	r, err := c.browser.Get(c.host + live[1])
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	rounds := []map[string]bool{{}} // the regions received in each update
	for lines := bufio.NewScanner(r.Body); lines.Scan() && len(rounds) < 4; {
		var x region
		if data, ok := strings.CutPrefix(lines.Text(), "data: "); ok && json.Unmarshal([]byte(data), &x) == nil {
			rounds[len(rounds)-1][x.ID] = true
		}
		if lines.Text() == "event: seen" {
			rounds = append(rounds, map[string]bool{})
		}
	}
	for _, id := range []string{"headline", "answers", "flow", "events", "charts", "members", "net"} {
		if !rounds[0][id] {
			t.Errorf("region %s is missing from the first update", id)
		}
	}
	if len(rounds[1])+len(rounds[2]) > 0 {
		t.Errorf("unchanged regions were sent again: %v", rounds[1:])
	}
}

// Members log every search, because tracking records are personal data.
func TestOpenPagesDoNotRepeatSearches(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for several page updates")
	}

	c := startConsole(t)
	for _, path := range []string{"/messages?q=invoice", "/queues/suspend?key=db/DB1"} {
		_, page := c.get(c.base + path)
		r, err := c.browser.Get(c.host + regexp.MustCompile(`data-live-url="([^"]+)"`).FindStringSubmatch(page)[1])
		if err != nil {
			t.Fatal(err)
		}
		defer r.Body.Close()
		updates := 0
		for lines := bufio.NewScanner(r.Body); updates < 2 && lines.Scan(); {
			if lines.Text() == "event: seen" {
				updates++
			}
		}
		if updates < 2 {
			t.Errorf("%s has no event stream: %s", path, r.Status)
		}
	}
	if n := c.member.countRequests("/v1/tracking"); n != 1 {
		t.Errorf("loading one page ran %d searches", n)
	}
}

func TestPageReportsThatItsMemberIsUnreachable(t *testing.T) {
	c := enterConsole(t, Config{Clients: []*api.Client{api.NewClient(filepath.Join(t.TempDir(), "none"))}})
	code, text := c.get(c.base + "/")
	if code != http.StatusServiceUnavailable || !strings.Contains(text, "the others may be fine") {
		t.Errorf("without a member: %d %s", code, text)
	}
}

func TestDayFilterUsesPageTimeZone(t *testing.T) {
	q := url.Values{}
	if err := selectDay(q, "2026-12-18", time.FixedZone("", 3600)); err != nil {
		t.Fatal(err)
	}
	if got, want := q.Encode(), "newer_than=2026-12-17T23%3A00%3A00.000Z&older_than=2026-12-18T23%3A00%3A00.000Z"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if err := selectDay(q, "friday", time.UTC); err == nil {
		t.Error("accepted an invalid day")
	}
}

func TestSetupStepsDisappearAfterFirstMessage(t *testing.T) {
	st := newStatus()
	st.Boundary.Created, st.Queue, st.Databases = now-3_600_000, api.QueueTotals{}, nil
	for i := range st.Flow.Out {
		st.Flow.Out[i].Rate = 0
	}
	for name, x := range map[string]struct {
		accepted []float64
		created  mail.Time
		steps    bool
	}{
		"new boundary without mail":              {[]float64{-1, 0}, st.Boundary.Created, true},
		"new boundary that has relayed mail":     {[]float64{-1, 0.01, 0}, st.Boundary.Created, false},
		"old boundary without mail for the week": {[]float64{0, 0}, now - 30*24*3_600_000, false},
	} {
		c := startConsole(t)
		st.Boundary.Created = x.created
		c.member.set("GET /v1/status", st)
		c.member.set("GET /v1/safetynet", api.CoverageList{})
		c.member.set("GET /v1/rates", api.Rates{Accepted: x.accepted})
		_, text := c.get(c.base + "/")
		if got := strings.Contains(text, "Getting started"); got != x.steps {
			t.Errorf("%s: overview shows the setup checklist: %v", name, got)
		}
	}
}

func TestSetupStepsOfferCommandsForOtherHosts(t *testing.T) {
	st := newStatus()
	st.Boundary.Opened, st.Members[0].Address, st.Members[0].SMTP = false, "192.0.2.1:8025", net.JoinHostPort("", "25")
	steps := setupSteps(&st, false)
	// "boundary join" refuses the token as an argument, because other users of the host could read it.
	if got, want := steps[1].Commands[1].Command, "mailraft boundary join 192.0.2.1:8025"; got != want {
		t.Errorf("command: %q, want %q", got, want)
	}
	if got, want := steps[3].Commands[0].Command, "swaks --server 192.0.2.1:25 --to anna@example.test"; got != want {
		t.Errorf("command: %q, want %q", got, want)
	}
}

func TestChartsUsePageTimeZone(t *testing.T) {
	m := snapshot{clock: clock{now, time.FixedZone("", 5*3600+1800)}}
	start := mail.At(time.Date(2026, 12, 21, 20, 10, 0, 0, time.UTC))
	if got, want := drawCharts(m, api.Rates{Start: start}, nil)[0].Start, 60+40; got != want {
		t.Errorf("chart starts at minute %d of the day, want %d", got, want)
	}
}
