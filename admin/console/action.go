package console

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// action is a change that an administrator is about to make. To prevent mistakes, a GET request
// shows a dialog with what will happen and the equivalent command, and asks for a reason. The POST request of that
// dialog makes the change. Both requests get their action from the same planner.
type action struct {
	Title, Text string
	Fields      []field
	Picture     *bars
	Steps       []string // what happens, in the order of time
	Note        string   // the dialog shows it as a warning
	Danger      bool     // the change cannot be undone, or stops mail
	Consent     string   // name of the boundary, if the administrator must type it to accept a loss
	Example     string   // the dialog suggests this reason
	Command     string   // the same change on the command line, without the reason
	Button      string

	commit   commitFunc
	harmless bool   // the change needs no reason, so a button can make it without a dialog
	back     string // page to which a browser without scripts returns
}

// commitFunc makes a change, and returns a sentence about the result.
type commitFunc func(api.Order) (string, error)

// field is an input of a dialog.
type field struct {
	Name, Label, Value string
	Type               string // of the HTML input; a field without a type and without options is hidden
	Placeholder        string
	Help               string   // below the input
	Optional           bool     // it may stay empty
	Options            []option // values of a list to choose from
}

type option struct{ Value, Text string }

// Choices returns the options, and the value if a link has given another one. Otherwise the browser would send the
// first option, and not the value for which the preview was made.
func (f field) Choices() []option {
	if slices.ContainsFunc(f.Options, func(o option) bool { return o.Value == f.Value }) {
		return f.Options
	}
	return append([]option{{Value: f.Value, Text: f.Value}}, f.Options...)
}

// planner returns the action for the path and the form of a request.
type planner func(*pageRequest) (*action, error)

// isPreview reports whether a request only shows the dialog. A planner may then ask a member for a dry run.
func (r *pageRequest) isPreview() bool { return r.Method != http.MethodPost }

// errNoSuchPage is the reply for an operation that the console does not offer.
var errNoSuchPage = api.NotFoundf("page not found")

// actions are the changes that the pages offer, by path.
var actions = map[string]planner{
	"/queues/{op}":               (*pageRequest).planQueue,
	"/messages/{id}/retry":       (*pageRequest).planRetry,
	"/messages/{id}/redirect":    (*pageRequest).planRedirect,
	"/messages/{id}/bounce":      (*pageRequest).planBounce,
	"/messages/{id}/resend":      (*pageRequest).planResend,
	"/databases/{name}/activate": (*pageRequest).planActivation,
	"/members/{name}/{op}":       (*pageRequest).planMember,
	"/requests/new":              (*pageRequest).planRequest,
	"/requests/{id}/{op}":        (*pageRequest).planRequestChange,
	"/settings/{name}":           (*pageRequest).planSetting,
}

// dialog is an action as the browser shows it.
type dialog struct {
	*action
	moment
	Path   string // the form is posted to this path
	Reason string
}

// HasChoices reports whether the preview depends on values that the reader can change.
func (d *dialog) HasChoices() bool {
	return slices.ContainsFunc(d.Fields, func(f field) bool { return f.Type != "" || f.Options != nil })
}

// FullCommand returns the command with the reason.
func (d *dialog) FullCommand() string {
	if d.Reason == "" {
		return d.Command
	}
	return mail.ShellCommand(d.Command, "--reason", d.Reason)
}

// loadDialog returns the loader of the page that shows an action.
func loadDialog(plan planner) loader {
	return func(r *pageRequest) (view, error) {
		a, err := plan(r)
		if err != nil {
			return view{}, err
		}
		d := &dialog{action: a, moment: r.moment, Path: r.URL.RequestURI(), Reason: r.FormValue("reason")}
		return view{Title: a.Title, Template: "dialog", Dialog: true, Data: d}, nil
	}
}

// reasonMax limits the length of a reason, in bytes.
const reasonMax = 300

// runAction returns the handler that makes a change. It replies with a sentence to the script of the page, and
// with a page to a browser without scripts.
func (c *Console) runAction(plan planner) http.HandlerFunc {
	return func(w http.ResponseWriter, request *http.Request) {
		r := &pageRequest{Console: c, Request: request}
		text, back, err := r.commitAction(plan)

		page := result{Mark: markOK, Title: "Done", Text: text, Back: back}
		code := http.StatusOK
		if err != nil {
			page = result{Mark: markNo, Title: "No changes made", Text: err.Error(), Back: back}
			code = errorStatus(err)
		}
		if errors.Is(err, errResultUnknown) {
			page.Mark = markWarn
			page.Title = "Result unknown"
		}

		if r.Header.Get("Accept") == "text/plain" {
			w.Header().Set("Content-Type", "text/plain; charset=utf-8")
			w.WriteHeader(code)
			fmt.Fprint(w, mail.LocalizeTimes(page.Text, time.Local))
			return
		}

		_ = r.readStatus() // without it, the page only lacks the name of the boundary and the footer
		r.writePage(w, code, view{Title: "Result", Template: "result", Data: page})
	}
}

// result is the page after a change.
type result struct{ Mark, Title, Text, Back string }

// errResultUnknown means that a member got an order, and has neither confirmed nor refused it.
var errResultUnknown = errors.New("check whether the change took effect before retrying")

// commitAction checks the form and makes the change. It returns a sentence about the result, and the page to return to.
func (r *pageRequest) commitAction(plan planner) (text, back string, err error) {
	if err := r.readStatus(); err != nil {
		return "", "/", err
	}
	if !r.MayRetry { // the member checks whether the role allows this particular change
		return "", "/", api.Forbiddenf("cannot make changes: there is no quorum, or your certificate is read-only")
	}

	a, err := plan(r)
	if err != nil {
		return "", "/", err
	}

	o := api.Order{By: r.By, Reason: strings.TrimSpace(r.FormValue("reason"))}
	if o.Reason == "" && !a.harmless {
		return "", a.back, api.BadRequestf("a reason is required")
	}
	if len(o.Reason) > reasonMax {
		return "", a.back, api.BadRequestf("the reason is longer than %d bytes", reasonMax)
	}

	text, err = a.commit(o)
	if err != nil && errorStatus(err) >= http.StatusInternalServerError {
		err = fmt.Errorf("%w; %w", err, errResultUnknown)
	}
	return text, a.back, err
}

// anyOrder is a pointer to the body of a request for a change.
type anyOrder interface{ Common() *api.Order }

// commitChange returns the commit function for an order that the API answers with a list of changed objects. The function
// returns done if anything was changed, and otherwise an error with the reason.
func (r *pageRequest) commitChange(path string, order anyOrder, done string) commitFunc {
	return func(o api.Order) (string, error) {
		*order.Common() = o
		reply, err := send[api.Change](r, path, order)
		if err != nil {
			return "", err
		}
		if reply.Count > 0 {
			return strings.Join(append([]string{done}, reply.Warnings...), " "), nil
		}
		for _, item := range reply.Items {
			if item.Reason != "" {
				return "", api.Conflictf("no changes made: %s", item.Reason)
			}
		}
		return "", api.Conflictf("no changes made")
	}
}

// pathOp returns the operation in the path of a request.
func (r *pageRequest) pathOp() ops.Op { return ops.Op(r.PathValue("op")) }
