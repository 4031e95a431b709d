package console

import (
	"bytes"
	"context"
	"embed"
	"errors"
	"fmt"
	"html/template"
	"net"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

//go:embed assets templates
var files embed.FS

// Config configures a Console.
type Config struct {
	// Clients are the API clients for the initial members, in order of
	// preference. There must be at least one.
	Clients []*api.Client
	// Open returns a client for the member at a cluster address. It lets the
	// console fail over to members that it discovers from the cluster's status.
	// If Open is nil, only Clients are used.
	Open func(address string) *api.Client
	// Members lists the cluster's members at startup, so the console can fail
	// over to them even before it has loaded a page.
	Members []api.MemberInfo
	// By is the administrator's name, which is recorded with changes. Members
	// ignore it if the client has a certificate, and record the certificate's
	// name instead.
	By string
	// Announce is called with each new single-use login URL. It isn't called
	// behind a proxy.
	Announce func(address string)
}

// Console is a web server for monitoring and managing one cluster. It doesn't
// store any cluster state beyond short-lived caches. For each page, it fetches
// the status from a member, calls the page's loader for any other data, and
// renders a template.
type Console struct {
	Config
	access    access
	members   memberPool
	templates *template.Template
	mux       http.ServeMux
	pages     map[string]loader // loaders by mux pattern, so that live updates can rerun them

	// Cached API responses, shared by all open pages.
	status   cache[api.Status]
	rates    cache[api.Rates]
	coverage cache[api.CoverageList]
	events   cache[api.List[api.BoundaryEvent]]

	memberName atomic.Pointer[string] // of the member that last sent its status
	seenMail   atomic.Bool            // set by hasSeenMail once the cluster has had mail, the last step of the setup checklist
}

// New returns a Console that will serve on l, which should come from Listen or
// ListenForProxy. A Unix listener selects reverse proxy mode. Otherwise, New
// calls config.Announce with the first login URL before returning.
func New(config Config, l net.Listener) *Console {
	c := &Console{
		Config:  config,
		members: memberPool{open: config.Open, clients: slices.Clone(config.Clients), known: map[string]bool{}},
	}
	c.templates = template.Must(template.New("").Funcs(c.templateFuncs()).ParseFS(files, "templates/*.html"))

	for _, client := range config.Clients {
		client.Administrator = config.By
	}
	c.members.addDiscovered(config.Members)

	if _, isBehindProxy := l.(*net.UnixListener); isBehindProxy {
		// The proxy authenticates users, so we only need a secret for deriving
		// CSRF tokens.
		c.access = access{proxySecret: randomText()}
	} else {
		c.access = access{host: l.Addr().String(), pathPrefix: "/" + randomText(), announce: config.Announce, sessions: map[string]bool{}}
		c.access.announceLoginURL()
	}

	c.addRoutes()
	return c
}

// Serve handles HTTP requests on l, which must be the listener passed to New.
// When ctx is canceled, it closes all connections and returns nil.
func (c *Console) Serve(ctx context.Context, l net.Listener) error {
	server := &http.Server{
		Handler:           c.access.protect(&c.mux),
		ReadHeaderTimeout: 10 * time.Second,
		BaseContext:       func(net.Listener) context.Context { return ctx }, // also cancels event streams
	}
	stop := context.AfterFunc(ctx, func() { server.Close() })
	defer stop()
	if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// addRoutes registers the pages, the actions (GET shows the confirmation dialog
// and POST commits the change), the live update stream and the static files.
// Unless we're behind a proxy, all paths start with a random prefix, which
// keeps the browser from sending our session cookie to other local servers.
func (c *Console) addRoutes() {
	base := c.access.pathPrefix
	c.pages = map[string]loader{}
	for path, load := range map[string]loader{
		"/{$}":           (*pageRequest).loadOverview,
		"/queues":        (*pageRequest).loadQueues,
		"/messages":      (*pageRequest).loadMessages,
		"/messages/{id}": (*pageRequest).loadMessage,
		"/databases":     (*pageRequest).loadDatabases,
		"/requests":      (*pageRequest).loadRequests,
		"/requests/{id}": (*pageRequest).loadRequest,
		"/settings":      (*pageRequest).loadSettings,
		"/keys":          loadKeys,
	} {
		pattern := "GET " + base + path
		c.pages[pattern] = load
		c.mux.HandleFunc(pattern, c.servePage(load))
	}

	for path, plan := range actions {
		c.mux.HandleFunc("GET "+base+path, c.servePage(loadDialog(plan)))
		c.mux.HandleFunc("POST "+base+path, c.runAction(plan))
	}

	c.mux.HandleFunc("GET "+base+"/live", c.serveLive)
	c.mux.Handle("GET "+base+"/assets/", http.StripPrefix(base, http.FileServerFS(files)))
}

// pageRequest is an HTTP request for a page or a change, together with the
// cluster snapshot used to handle it.
type pageRequest struct {
	*Console
	*http.Request
	snapshot // set by refreshSnapshot

	last dryRun // the response to the last dry run or change; set by send
	queueCounts
}

// loader fetches the data for a page. The request's snapshot has already been
// set. A loader that fails may return a partial view, of which only Regions and
// Dialog are used.
type loader func(*pageRequest) (view, error)

// loadStatusOnly is the loader for requests that only need the status.
func loadStatusOnly(*pageRequest) (view, error) { return view{}, nil }

// view is a page's content, ready to be rendered.
type view struct {
	Page     string        // navigation entry to highlight
	Title    string        // shown in the browser tab
	Template string        // name of the template to execute with Data
	Regions  []string      // parts that update live (see live.go); each is both a template name and an element ID
	Interval time.Duration // time between live updates; raised to liveInterval if shorter
	Final    bool          // the regions will never change again
	Data     any
	Dialog   bool // the page is a dialog, so it gets a panel around it when shown as a full page
}

// snapshot is the cluster's status and the user's permissions at the time a
// page is rendered. Its clock formats times and ages. Most pages embed a
// snapshot in their template data.
type snapshot struct {
	clock
	Status    *api.Status // nil if no member responded
	Stopped   bool        // the responding member knows of no leader, so Status may be stale
	MayChange bool        // the cluster has a leader, and the certificate allows all changes
	MayRetry  bool        // like MayChange, but for retries and resubmissions, which helpdesk certificates also allow
	Token     string      // CSRF token for forms; see access
}

// postButton is a button that commits an action immediately, without a dialog.
type postButton struct{ Path, Label, Class, Token string }

// Post returns a button that posts to path. It's a method on snapshot so that
// templates in any region can create a form with the CSRF token.
func (snap snapshot) Post(path, label, class string) postButton {
	return postButton{Path: path, Label: label, Class: class, Token: snap.Token}
}

// refreshSnapshot fetches the cluster's status and sets r.snapshot. On error, only
// the snapshot's clock is set.
func (r *pageRequest) refreshSnapshot() error {
	status, err := r.cachedStatus()
	if err != nil {
		r.snapshot = snapshot{clock: newClock(mail.At(time.Now()))}
		return err
	}
	hasLeader := status.Member.Leader != 0
	// The role comes from the console's certificate, so it's the same for every
	// user.
	isAdministrator := r.members.role() == api.TokenClient
	r.snapshot = snapshot{
		clock:     newClock(status.Now()),
		Status:    &status,
		Stopped:   !hasLeader,
		MayChange: hasLeader && isAdministrator,
		MayRetry:  hasLeader && (isAdministrator || r.members.isHelpdesk()),
		Token:     formToken(r.access.sessionOf(r.Request)),
	}
	return nil
}

func (r *pageRequest) loadWithStatus(load loader) (view, error) {
	if err := r.refreshSnapshot(); err != nil {
		return view{}, err
	}
	return load(r)
}

func (c *Console) servePage(load loader) http.HandlerFunc {
	return func(w http.ResponseWriter, request *http.Request) {
		r := &pageRequest{Console: c, Request: request}
		v, err := r.loadWithStatus(load)
		code := http.StatusOK
		if err != nil {
			// Keep the regions, so that live updates go on trying to load the
			// page. The browser reloads it once an update arrives.
			failed := c.describeError(err)
			if failed.Regions = v.Regions; v.Dialog || request.URL.Query().Get("part") == "dialog" {
				failed.Template, failed.Dialog = "refusal", true
			}
			v, code = failed, errorStatus(err)
		}
		r.writePage(w, code, v)
	}
}

// writePage renders v inside the page frame. If the query has part=dialog, it
// omits the frame so that the browser can overlay v on the current page.
func (r *pageRequest) writePage(w http.ResponseWriter, code int, v view) {
	body, err := r.render(v.Template, v.Data)
	if err == nil && r.URL.Query().Get("part") != "dialog" {
		body, err = r.render("page", r.newFrame(v, body))
	}
	if err != nil {
		http.Error(w, "cannot render this page: "+err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(code)
	fmt.Fprint(w, body) // ignore errors; the browser may have disconnected
}

// render executes the named template. The output is safe to embed, since
// html/template has escaped it.
func (c *Console) render(name string, data any) (template.HTML, error) {
	var b bytes.Buffer
	err := c.templates.ExecuteTemplate(&b, name, data)
	return template.HTML(b.String()), err
}

// errorStatus returns the HTTP status code of an API error, or 503 for any other error.
func errorStatus(err error) int {
	if p, ok := errors.AsType[*api.Problem](err); ok {
		return p.Status
	}
	return http.StatusServiceUnavailable
}

// errorPage is the template data for a page that failed to load.
type errorPage struct {
	Title, Text, Advice string
	Unreachable         bool
}

func (c *Console) describeError(err error) view {
	p := errorPage{Title: "Cannot display this page", Text: err.Error(), Unreachable: errors.Is(err, api.ErrUnreachable)}
	switch {
	case p.Unreachable && c.Open != nil:
		p.Title = "Cannot reach any member"
	case p.Unreachable:
		name := "on this host"
		if last := c.memberName.Load(); last != nil {
			name = *last
		}
		p.Title = "Member " + name + " is down or not responding, but the others may be fine"
		p.Advice = "This console only connects to that member. To see the others, run it on one of them, or with --addr."
	}
	return view{Template: "error", Title: p.Title, Data: p}
}
