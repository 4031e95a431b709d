package admin

import (
	"net/http"
	"reflect"

	"mailraft/admin/api"
	"mailraft/internal/directory"
)

// A helpdesk answers the calls of users. It may search for mail, ask for another attempt, and send a mailbox its own
// mail again. None of this lets it read mail, or changes the recipients of a message. This file lists the allowed
// requests, so that a new route or a new field of a resubmit request is refused until it is added here.

// helpdeskRequests are the requests that a helpdesk may send with any values. A retry only moves the next attempt
// forward. It takes no destination, and resumes neither a suspended message nor a suspended queue.
var helpdeskRequests = []string{
	"GET /v1/status",
	"GET /v1/members",
	"GET /v1/messages",
	"GET /v1/messages/{id}",
	"GET /v1/track",
	"GET /v1/tracking",
	"GET /v1/queues",
	"GET /v1/queues/summary",
	"GET /v1/requests",
	"GET /v1/requests/{id}",
	"POST /v1/messages/retry",
	"POST /v1/queues/retry",
}

// helpdeskResend is the request whose values addHelpdeskRequest limits.
const helpdeskResend = "POST /v1/requests"

// newHelpdeskHandler returns the handler for the role helpdesk. all is the handler of the whole API.
func (s *Server) newHelpdeskHandler(all http.Handler) http.Handler {
	mux := http.NewServeMux()
	for _, pattern := range helpdeskRequests {
		mux.Handle(pattern, all)
	}
	mux.Handle(helpdeskResend, s.logAccess(orderRoute(helpdeskResend, addHelpdeskRequest)))
	mux.Handle("/", s.serve(func(*call) error {
		return api.Forbiddenf("the helpdesk role can only search, retry, and resubmit a user's mail to that user; ask an administrator")
	}))
	return mux
}

// addHelpdeskRequest adds a resubmit request for the mail of one mailbox. An address can have led to other mailboxes
// in the past, as an alias or a forwarding. The directory does not know this, so the state machine checks each
// delivery (OwnMail).
func addHelpdeskRequest(c *call, order api.AddRequestOrder) (added api.AddedRequest, err error) {
	order.OwnMail = true

	// Copy only the fields that a helpdesk may set. If the order has any other field, it differs from the copy.
	allowed := api.AddRequestOrder{
		Order:      order.Order,
		Recipients: order.Recipients,
		OwnMail:    true,
		Sender:     order.Sender,
		IDs:        order.IDs,
		MessageID:  order.MessageID,
		Start:      order.Start,
		End:        order.End,
		Again:      order.Again,
	}
	if !reflect.DeepEqual(order, allowed) {
		return added, api.Forbiddenf("the helpdesk role can only specify the mailbox, sender, messages and time range")
	}

	if len(order.Recipients) != 1 {
		return added, api.Forbiddenf("the helpdesk role must specify exactly one mailbox")
	}

	c.openView()
	const listed = true
	mailbox, ok := directory.Relocate(c.v, order.Recipients[0], listed)
	if !ok || mailbox.Kind != directory.ToMailbox {
		return added, api.Forbiddenf("the helpdesk role must specify exactly one mailbox; %q is not a mailbox", order.Recipients[0])
	}

	order.Recipients[0] = mailbox.Address // the caller may have named an alias
	return addRequest(c, order)
}
