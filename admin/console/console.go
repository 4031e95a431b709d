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

// Config has what a Console needs.
type Config struct {
	// Clients are the members to ask, in the order of preference.
	Clients []*api.Client
	// Open returns a client for the member with a cluster address, so that the console can continue with members
	// that it finds in a status. If Open is nil, only Clients are used.
	Open func(address string) *api.Client
	// Members are the members of the boundary at the start, so that the console can use them before its first page.
	Members []api.MemberInfo
	// By is the name of the administrator. If the members know the name from a certificate, they use that.
	By string
	// Announce is called with each new address that lets one browser in, unless the console is behind a proxy.
	Announce func(address string)
}

// Console serves the web pages with which an administrator watches and controls one boundary. It has no state of the
// boundary itself. For each page it reads the status from a member, lets the loader of the page read what else it
// needs, and renders a template.
type Console struct {
	Config
	access    access
	members   members
	templates *template.Template
	mux       http.ServeMux
	pages     map[string]loader // by their pattern in mux

	// The last replies of members, which all open pages share.
	status   recent[api.Status]
	rates    recent[api.Rates]
	coverage recent[api.CoverageList]
	events   recent[api.List[api.BoundaryEvent]]
	seenMail atomic.Bool // the boundary is not new any more
}

// New returns a console for a listener from Listen or ListenForProxy.
func New(config Config, l net.Listener) *Console {
	c := &Console{
		Config:  config,
		members: members{open: config.Open, list: slices.Clone(config.Clients), known: map[string]bool{}},
	}
	c.templates = template.Must(template.New("").Funcs(c.templateFuncs()).ParseFS(files, "templates/*.html"))

	for _, client := range config.Clients {
		client.Administrator = config.By
	}
	c.members.learn(config.Members)

	if _, isBehindProxy := l.(*net.UnixListener); isBehindProxy {
		c.access = access{proxySecret: randomText()}
	} else {
		c.access = access{host: l.Addr().String(), base: "/" + randomText(), announce: config.Announce, sessions: map[string]bool{}}
		c.access.announceKey()
	}

	c.addRoutes()
	return c
}

// Serve answers browsers until ctx ends.
func (c *Console) Serve(ctx context.Context, l net.Listener) error {
	server := &http.Server{
		Handler:           c.access.protect(&c.mux),
		ReadHeaderTimeout: 10 * time.Second,
		BaseContext:       func(net.Listener) context.Context { return ctx }, // ends event streams, too
	}
	stop := context.AfterFunc(ctx, func() { server.Close() })
	defer stop()
	if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

func (c *Console) addRoutes() {
	base := c.access.base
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

// pageRequest is the request of a browser for a page or a change, with the state of the boundary in which the
// console answers it.
type pageRequest struct {
	*Console
	*http.Request
	moment // set by readStatus
}

// loader reads the data of a page.
type loader func(*pageRequest) (view, error)

// loadNothing is the loader for requests that need only the status.
func loadNothing(*pageRequest) (view, error) { return view{}, nil }

// view is the content of a page.
type view struct {
	Page     string        // its entry in the navigation
	Title    string        // for the tab of the browser
	Template string        // renders the page from Data
	Regions  []string      // parts that change: each is a template for Data, and the id of an element
	Every    time.Duration // how often the regions are updated, if less often than liveEvery
	Final    bool          // the regions do not change any more
	Data     any
	Dialog   bool // the page can be shown above another page
}

// moment is the state of the boundary in which a page is rendered.
type moment struct {
	clock
	Status    *api.Status // nil if no member has replied
	Stopped   bool        // the member has no leader, so its state is old
	MayChange bool        // the certificate of the administrator allows changes, and there is a leader
	MayRetry  bool        // like MayChange, for retrying mail and sending it again, which a helpdesk may do as well
	Token     string      // forms must send it back; see access
}

// post is a button that makes a harmless change at once.
type post struct{ Path, Label, Class, Token string }

// Post returns a button for an action. It is a method, because the forms in all regions need the token.
func (m moment) Post(path, label, class string) post {
	return post{Path: path, Label: label, Class: class, Token: m.Token}
}

// readStatus sets the moment of a request. After an error, the moment has only the time.
func (r *pageRequest) readStatus() error {
	status, err := r.recentStatus()
	if err != nil {
		r.moment = moment{clock: newClock(mail.At(time.Now()))}
		return err
	}
	hasLeader := status.Member.Leader != 0
	isAdministrator := r.members.role() == api.TokenClient
	r.moment = moment{
		clock:     newClock(status.Now()),
		Status:    &status,
		Stopped:   !hasLeader,
		MayChange: hasLeader && isAdministrator,
		MayRetry:  hasLeader && (isAdministrator || r.members.isHelpdesk()),
		Token:     formToken(r.access.sessionOf(r.Request)),
	}
	return nil
}

// load reads the status of the boundary, and then the page.
func (r *pageRequest) load(load loader) (view, error) {
	if err := r.readStatus(); err != nil {
		return view{}, err
	}
	return load(r)
}

// servePage returns the handler of a page. With part=dialog it returns only the content, for a browser that shows
// it above another page.
func (c *Console) servePage(load loader) http.HandlerFunc {
	return func(w http.ResponseWriter, request *http.Request) {
		r := &pageRequest{Console: c, Request: request}
		v, err := r.load(load)
		code := http.StatusOK
		if err != nil {
			regions := v.Regions // the browser loads the page again as soon as it gets one of the regions
			v = describeError(err)
			v.Regions = regions
			code = errorStatus(err)
		}
		r.writePage(w, code, v)
	}
}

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
	fmt.Fprint(w, body) // the browser may be gone
}

// render executes a template. The result is safe, because html/template escapes all values.
// Members write the times in their sentences in UTC, so render converts them to the zone of all other times.
func (c *Console) render(name string, data any) (template.HTML, error) {
	var b bytes.Buffer
	err := c.templates.ExecuteTemplate(&b, name, data)
	return template.HTML(mail.LocalizeTimes(b.String(), time.Local)), err
}

// errorStatus returns the HTTP status for an error of a member.
func errorStatus(err error) int {
	if p, ok := errors.AsType[*api.Problem](err); ok {
		return p.Status
	}
	return http.StatusServiceUnavailable
}

// errorPage describes why a page cannot be shown.
type errorPage struct {
	Title, Text string
	Unreachable bool
}

func describeError(err error) view {
	p := errorPage{Title: "Cannot display this page", Text: err.Error()}
	if errors.Is(err, api.ErrUnreachable) {
		p.Title = "Cannot reach any member"
		p.Unreachable = true
	}
	return view{Template: "error", Title: p.Title, Data: p}
}
