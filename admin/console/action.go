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
	"mailraft/internal/phrase"
)

// action is a change that an administrator is about to make. To prevent
// mistakes, changes normally take two steps: a dialog that previews the
// effects, gives the equivalent command and asks for a reason, and then a POST
// request that commits the change.
type action struct {
	Title, Text string
	Fields      []field
	Steps       []string // what will happen, in order
	Danger      bool     // the change is irreversible or stops mail flow
	Confirm     string   // cluster name to type to confirm data loss, if any
	Example     string   // placeholder for the reason input
	Command     string   // equivalent command line, without --reason
	AsOf        int64    // for a resubmission, the cluster's time at the preview
	// Button is the label of the submit button.
	Button string

	commit         commitFunc
	reasonOptional bool   // if set, a button can commit the change without a dialog
	skipDryRun     bool   // the planner does its own dry run, or the form is incomplete
	back           string // page to return to if JavaScript is disabled
}

// HasChoices reports whether the dialog has editable fields, which can affect
// the preview.
func (a *action) HasChoices() bool { return slices.ContainsFunc(a.Fields, field.isEditable) }

// commitFunc applies a change and returns a success message for the user. Its
// argument holds the fields common to all changes: the administrator's name
// (Console.By), the reason, and whether this is only a dry run.
type commitFunc func(api.ChangeRequest) (string, error)

// field is a form input in a dialog.
type field struct {
	Name, Label, Value string
	Type               string // HTML input type; the field is hidden if Type and Options are both empty
	Placeholder        string
	Help               string   // shown below the input
	Optional           bool     // may be left empty
	Options            []option // if set, the field is a drop-down list
	Error              string   // why Value is invalid
}

func (f field) isEditable() bool { return f.Type != "" || f.Options != nil }

type option struct{ Value, Text string }

// Choices returns the options for the drop-down list, adding f.Value if a link
// supplied a value that isn't among them. Otherwise the browser would submit
// the first option instead of the value that was previewed.
func (f field) Choices() []option {
	if slices.ContainsFunc(f.Options, func(choice option) bool { return choice.Value == f.Value }) {
		return f.Options
	}
	return append([]option{{Value: f.Value, Text: f.Value}}, f.Options...)
}

// planner builds an action from a request's path and form values.
type planner func(*pageRequest) (*action, error)

// isPreview reports whether r is for showing the dialog rather than committing
// the change. Planners use it to decide whether to do a dry run.
func (r *pageRequest) isPreview() bool { return r.Method != http.MethodPost }

// errNoSuchPage is returned for an operation that the console doesn't support.
var errNoSuchPage = api.NotFoundf("page not found")

// actions maps the URL pattern of each supported change to its planner.
var actions = map[string]planner{
	"/queues/{op}":               (*pageRequest).planQueue,
	"/messages/{id}/{op}":        (*pageRequest).planMessage,
	"/messages/{id}/redirect":    (*pageRequest).planRedirect,
	"/messages/{id}/resend":      (*pageRequest).planResubmitMessage,
	"/databases/{name}/activate": (*pageRequest).planActivation,
	"/members/{name}/{op}":       (*pageRequest).planMember,
	"/requests/new":              (*pageRequest).planResubmitMailbox,
	"/requests/relayed":          (*pageRequest).planResubmitRelayed,
	"/requests/{id}/{op}":        (*pageRequest).planRequestChange,
	"/settings/{name}":           (*pageRequest).planSetting,
}

// runAction returns the POST handler for plan's action. It responds in plain
// text to the page's script, or with a full result page if JavaScript is
// disabled.
func (c *Console) runAction(plan planner) http.HandlerFunc {
	return func(w http.ResponseWriter, request *http.Request) {
		r := &pageRequest{Console: c, Request: request}
		text, back, err := r.commitAction(plan)

		page := resultPage{Mark: markOK, Title: "Done", Text: text, Back: back}
		code := http.StatusOK
		if err != nil {
			page = resultPage{Mark: markNo, Title: "No changes made", Text: err.Error(), Back: back}
			code = errorStatus(err)
		}
		if errors.Is(err, errResultUnknown) {
			page.Mark = markWarn
			page.Title = "Result unknown"
		}
		if err == nil {
			for _, warning := range r.last.Warnings {
				page.Text = strings.TrimSuffix(page.Text, ".") + ". Warning: " + warning
			}
		}

		if r.Header.Get("Accept") == "text/plain" {
			w.Header().Set("Content-Type", "text/plain; charset=utf-8")
			w.WriteHeader(code)
			fmt.Fprint(w, mail.LocalizeTimes(page.Text, time.Local))
			return
		}

		_ = r.refreshSnapshot() // on failure, the page just omits the cluster name and footer
		r.writePage(w, code, view{Title: "Result", Template: "result", Data: page})
	}
}

// resultPage is the template data for the page shown after a change. Mark
// selects the status icon, and Back is the URL to return to.
type resultPage struct{ Mark, Title, Text, Back string }

// errResultUnknown means that a change was sent to a member, which neither
// confirmed nor rejected it.
var errResultUnknown = errors.New("check whether the change took effect before retrying")

// commitAction validates the form and applies the change. It returns a success
// message and the page to return to. If the change may have been applied
// despite an error, the error wraps errResultUnknown.
func (r *pageRequest) commitAction(plan planner) (text, back string, err error) {
	if err := r.refreshSnapshot(); err != nil {
		return "", "/", err
	}
	// MayRetry is the weakest permission. Without it, no change is possible.
	// The member authorizes the specific change.
	if !r.MayRetry {
		return "", "/", api.Forbiddenf("cannot make changes: there is no quorum, or your certificate is read-only")
	}

	a, err := r.preview(plan)
	if err != nil {
		return "", "/", err
	}
	if previewed := r.PostFormValue("version"); previewed != "" && previewed != r.last.version(a) {
		return "", a.back, api.Conflictf("no changes made: something has changed since the preview; check it again")
	}

	common := api.ChangeRequest{By: r.By, Reason: strings.TrimSpace(r.FormValue("reason"))}
	if common.Reason == "" && !a.reasonOptional {
		return "", a.back, api.BadRequestf("a reason is required")
	}
	if err := checkReasonLength(common.Reason); err != nil {
		return "", a.back, err
	}
	// The member checks this too, but its error refers to the --confirm flag.
	if a.Confirm != "" && !strings.EqualFold(r.confirmation(), a.Confirm) {
		return "", a.back, api.Conflictf("no changes made: to confirm, type %s", a.Confirm)
	}

	text, err = a.commit(common)
	// A 4xx status is a definite rejection. After anything else, the change may
	// have been applied. That includes a timeout or a lost connection, which
	// errorStatus maps to 503.
	problem, _ := errors.AsType[*api.Problem](err)
	if err != nil && errorStatus(err) >= http.StatusInternalServerError && (problem == nil || !problem.Unchanged) {
		err = fmt.Errorf("%w; %w", err, errResultUnknown)
	}
	return text, a.back, err
}

// confirmation returns the cluster name that the user has typed. A link can't supply it.
func (r *pageRequest) confirmation() string { return strings.TrimSpace(r.PostFormValue("confirm")) }

// requireConfirmation makes the user type the cluster's name to commit a.
func (r *pageRequest) requireConfirmation(a *action) {
	a.Confirm = r.Status.Boundary.Name
	a.Command = phrase.ShellCommand(a.Command, "--confirm", a.Confirm)
}

// changeBody is a pointer to an API request that embeds api.ChangeRequest.
type changeBody interface{ Common() *api.ChangeRequest }

// newCommitFunc returns a commitFunc that posts req to the API endpoint at
// path, which must respond with an api.Change. Nothing is sent until the
// commitFunc is called.
//
// If at least one object changed, the commitFunc returns successText. Otherwise
// it returns an error, with the member's explanation if there is one.
func (r *pageRequest) newCommitFunc(path string, req changeBody, successText string) commitFunc {
	return func(common api.ChangeRequest) (string, error) {
		*req.Common() = common
		resp, err := send[api.Change](r, path, req)
		if err != nil {
			return "", err
		}
		if resp.Count > 0 {
			return successText, nil
		}
		for _, item := range resp.Items {
			if item.Reason != "" {
				return "", api.Conflictf("no changes made: %s", item.Reason)
			}
		}
		return "", api.Conflictf("no changes made")
	}
}

// pathOp returns the operation named by the {op} segment of the request's path,
// such as "suspend" in /queues/suspend.
func (r *pageRequest) pathOp() ops.Op { return ops.Op(r.PathValue("op")) }
