package console

import (
	"context"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"mailraft/admin/api"
)

// proxy simulates a reverse proxy that has authenticated a user.
type proxy struct {
	http.Transport
	users []string
}

func (p *proxy) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.URL.Scheme = "http"
	r.Header[userHeader] = p.users
	return p.Transport.RoundTrip(r)
}

// startBehindProxy starts a helpdesk console, with a browser logged in as anna.
func startBehindProxy(t *testing.T) (*testConsole, *proxy) {
	t.Helper()
	c := &testConsole{t: t, member: newFakeMember(), host: "https://helpdesk.test", base: "https://helpdesk.test"}
	c.member.role = string(api.TokenHelpdesk)
	socket := filepath.Join(t.TempDir(), "s")
	l, err := ListenForProxy(socket)
	if err != nil {
		t.Fatal(err)
	}
	go New(Config{Clients: []*api.Client{api.NewClient(c.member.serve(t))}}, l).Serve(t.Context(), l)
	p := &proxy{users: []string{"anna"}}
	p.DialContext = func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", socket) }
	c.browser.Transport = p
	return c, p
}

func TestSocketIsOnlyForItsGroup(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "s")
	l, err := ListenForProxy(socket)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if info, err := os.Stat(socket); err != nil || info.Mode().Perm() != 0o660 {
		t.Errorf("got socket %v, error %v", info, err)
	}
}

func TestProxyMustNameOneUser(t *testing.T) {
	c, p := startBehindProxy(t)
	for _, p.users = range [][]string{nil, {""}, {"boss", "anna"}} {
		if code, _ := c.get(c.base + "/"); code != http.StatusForbidden {
			t.Errorf("users %q: HTTP status %d", p.users, code)
		}
	}
}

func TestRequestsCannotBeForgedBehindAProxy(t *testing.T) {
	c, p := startBehindProxy(t)
	p.users = []string{"mallory"}
	otherToken := c.token()
	p.users = []string{"anna"}
	token := c.token()
	for name, attempt := range map[string]struct{ token, origin string }{
		"from another site":              {token: token, origin: "https://evil.test"},
		"from a page without TLS":        {token: token, origin: "http://helpdesk.test"},
		"without an origin":              {token: token},
		"without a token":                {origin: c.host},
		"with the token of another user": {token: otherToken, origin: c.host},
		"with a token of the name alone": {token: formToken("anna"), origin: c.host},
	} {
		form := url.Values{"token": {attempt.token}, "key": {"db/DB1"}}
		if code, _ := c.post("/queues/retry", form, func(r *http.Request) { r.Header.Set("Origin", attempt.origin) }); code != http.StatusForbidden {
			t.Errorf("%s: HTTP status %d", name, code)
		}
	}
	if code, text := c.post("/queues/retry", url.Values{"token": {token}, "key": {"db/DB1"}}, nil); code != http.StatusOK {
		t.Errorf("the same request from our own page: %d %s", code, text)
	}
	if orders := c.member.takeChanges(); len(orders) != 1 {
		t.Errorf("member received changes %q, want one", orders)
	}
}

func TestOtherSitesCanOnlyLinkToTheConsole(t *testing.T) {
	c, _ := startBehindProxy(t)
	for _, request := range []struct {
		site, use string
		want      int
	}{
		{site: "cross-site", use: "image", want: http.StatusForbidden},
		{site: "same-site", use: "iframe", want: http.StatusForbidden},
		{site: "cross-site", use: "document", want: http.StatusOK},
		{site: "same-origin", use: "empty", want: http.StatusOK},
	} {
		r, _ := http.NewRequest(http.MethodGet, c.base+"/queues", nil)
		r.Header.Set("Sec-Fetch-Site", request.site)
		r.Header.Set("Sec-Fetch-Dest", request.use)
		reply, err := c.browser.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		reply.Body.Close()
		if reply.StatusCode != request.want {
			t.Errorf("%+v: HTTP status %d", request, reply.StatusCode)
		}
	}
}

// If the option were missing, the browser would submit the first one rather
// than the value shown in the preview.
func TestDropdownIncludesValueFromURL(t *testing.T) {
	c, _ := startBehindProxy(t)
	if _, page := c.get(c.base + "/requests/new?allow_duplicates=1"); !strings.Contains(page, `<option value="1" selected>`) {
		t.Errorf("drop-down list is missing the value:\n%s", page)
	}
}

func TestHelpdeskSeesOnlyWhatItCanDo(t *testing.T) {
	c, _ := startBehindProxy(t)
	st := newStatus()
	st.Actions = []api.Action{{Command: "systemctl restart mailraft"}}
	c.member.set("GET /v1/status", st)
	forbidden := []string{
		"Databases", "Settings", "What to do", "<code>", "Drain", "Suspend…", "Redirect…", "Bounce…", ">Suspend<", "Cancel…",
	}
	for path, offered := range map[string]string{
		"/":                            "Resubmit mail…",
		"/queues":                      "Retry now",
		"/messages/" + testID.String(): "Retry now",
		"/requests":                    "Resubmit mail…",
		"/requests/new":                ">Mailbox<",
		"/requests/8":                  "Request 8",
		"/keys":                        "Find a message",
	} {
		_, page := c.get(c.base + path)
		if !strings.Contains(page, offered) {
			t.Errorf("%s is missing %q:\n%s", path, offered, page)
		}
		for _, text := range forbidden {
			if strings.Contains(page, text) {
				t.Errorf("%s shows %q", path, text)
			}
		}
	}
}
