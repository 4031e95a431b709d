package admin

import (
	"net/http"
	"reflect"

	"mailraft/admin/api"
	"mailraft/internal/directory"
)

// This file restricts the API for the helpdesk role. Helpdesk staff can search
// for mail, retry deliveries and create a resubmit request that redelivers a
// mailbox's own mail to it from the Safety Net. They can't read messages or
// change their recipients.
//
// Both routes and resubmit request fields are allowlisted, so new ones are
// rejected until they're added here.

// helpdeskRoutes are the routes that the helpdesk role can use without
// restriction. Retrying is safe because it only brings the next attempt
// forward. It can't change the destination or resume a suspended message or
// queue.
var helpdeskRoutes = []string{
	"GET /v1/status",
	"GET /v1/members",
	"GET /v1/messages",
	"GET /v1/messages/{id}",
	"GET /v1/tracking/events",
	"GET /v1/tracking",
	"GET /v1/queues",
	"GET /v1/queues/summary",
	"GET /v1/requests",
	"GET /v1/requests/{id}",
	"POST /v1/messages/retry",
	"POST /v1/queues/retry",
}

// helpdeskResubmitRoute is allowed only with the restrictions in addHelpdeskRequest.
const helpdeskResubmitRoute = "POST /v1/requests"

// newHelpdeskHandler returns the handler for the helpdesk role. all is the
// unrestricted API handler.
func (s *Server) newHelpdeskHandler(all http.Handler) http.Handler {
	mux := http.NewServeMux()
	for _, pattern := range helpdeskRoutes {
		mux.Handle(pattern, all)
	}
	// This route doesn't go through the unrestricted handler, so it needs its
	// own access logging.
	mux.Handle(helpdeskResubmitRoute, s.logAccess(actionRoute(helpdeskResubmitRoute, addHelpdeskRequest)))
	mux.Handle("/", s.serve(func(*call) error {
		return api.Forbiddenf("the helpdesk role can only search, retry, and resubmit a user's mail to that user; ask an administrator")
	}))
	return mux
}

// addHelpdeskRequest creates a resubmit request limited to a single mailbox's
// own mail.
//
// The address may once have been an alias or forward for other mailboxes. The
// directory doesn't keep that history, so we set OwnMail, which makes the
// request select only deliveries to the mailbox itself.
func addHelpdeskRequest(c *call, req api.CreateResubmitRequest) (added api.AddedRequest, err error) {
	req.OwnMail = true

	// Copy the allowed fields. If the copy differs from req, some other field
	// was set.
	allowed := api.CreateResubmitRequest{
		ChangeRequest:   req.ChangeRequest,
		Recipients:      req.Recipients,
		OwnMail:         true,
		Sender:          req.Sender,
		IDs:             req.IDs,
		MessageID:       req.MessageID,
		Start:           req.Start,
		End:             req.End,
		AllowDuplicates: req.AllowDuplicates,
	}
	if !reflect.DeepEqual(req, allowed) {
		return added, api.Forbiddenf("the helpdesk role can only specify the mailbox, sender, messages and time range")
	}

	if len(req.Recipients) != 1 {
		return added, api.Forbiddenf("the helpdesk role must specify exactly one mailbox")
	}

	c.openView()
	// Relocate returns the address's current destination, without expanding
	// groups or following catch-alls. With domainWasListed set, it fails for an
	// unlisted domain instead of relaying through the default route.
	const domainWasListed = true
	mailbox, ok := directory.Relocate(c.view, req.Recipients[0], domainWasListed)
	if !ok || mailbox.Kind != directory.ToMailbox {
		return added, api.Forbiddenf("the helpdesk role must specify exactly one mailbox; %q is not a mailbox", req.Recipients[0])
	}

	req.Recipients[0] = mailbox.Address // the caller may have used an alias
	return addRequest(c, req)
}
