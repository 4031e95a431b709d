package admin

import (
	"slices"

	"mailraft/admin/api"
)

// routeDoc is a route's documentation in docs/reference/openapi.json, apart
// from its types.
type routeDoc struct {
	summary string
	query   []string // query parameter names
}

// withLimit adds "limit", which every list endpoint accepts, to the given query
// parameters.
func withLimit(names ...string) []string {
	others := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return name == "limit" })
	return append([]string{"limit"}, others...)
}

// routeDocs documents each route, keyed by pattern.
var routeDocs = map[string]routeDoc{
	"GET /v1/messages": {
		summary: "List messages",
		query:   withLimit(append(slices.Clone(api.FilterNames), "detail", "after_id", "by", "group")...),
	},
	"GET /v1/messages/{id}": {summary: "Show a message with its recipients and history"},
	"GET /v1/messages/{id}/content": {
		summary: "Get a message's content",
		query:   []string{"raw"},
	},
	"POST /v1/messages/{op}": {
		summary: "Apply an operation, such as retry or remove, to messages",
		query:   api.FilterNames,
	},
	"GET /v1/tracking/events": {
		summary: "Show the history of a message, its resubmissions, or all messages with a given Message-ID",
		query:   withLimit("id", "message_id"),
	},
	"GET /v1/tracking": {
		summary: "Search tracking records, including rejected mail and messages past their hold time",
		query:   append(slices.Clone(api.FilterNames), "before"),
	},
	"GET /v1/queues": {
		summary: "List queues",
		query:   withLimit(api.FilterNames...),
	},
	"GET /v1/queues/summary": {
		summary: "Summarize queued messages, grouped by a property",
		query:   withLimit(append(slices.Clone(api.FilterNames), "by")...),
	},
	"POST /v1/queues/{op}": {summary: "Suspend, resume or retry queues"},
	"GET /v1/safetynet": {
		summary: "Summarize the Safety Net and the mail that would be resubmitted to each passive copy",
		query:   []string{"disk"},
	},
	"POST /v1/safetynet/purge": {
		summary: "Purge a client's or sender's mail from the Safety Net before its hold time expires",
		query:   api.PurgeFilterNames,
	},
	"GET /v1/parameters": {
		summary: "List cluster-wide parameters",
		query:   withLimit("name"),
	},
	"POST /v1/parameters": {summary: "Set cluster-wide parameters"},
	"GET /v1/domains": {
		summary: "List domains",
		query:   withLimit(),
	},
	"GET /v1/domains/{name}": {summary: "Show a domain"},
	"GET /v1/mailboxes": {
		summary: "List mailboxes",
		query:   withLimit(),
	},
	"GET /v1/mailboxes/{name}": {summary: "Look up a mailbox by address or alias"},
	"GET /v1/groups": {
		summary: "List groups",
		query:   withLimit(),
	},
	"GET /v1/groups/{name}": {summary: "Show a group"},
	"GET /v1/next-hops": {
		summary: "List next hops",
		query:   withLimit(),
	},
	"GET /v1/next-hops/{name}": {summary: "Show a next hop"},
	"GET /v1/applications": {
		summary: "List the declared applications",
		query:   withLimit(),
	},
	"GET /v1/applications/{name}": {summary: "Show an application"},
	"GET /v1/resolve": {
		summary: "Resolve addresses to their destinations",
		query:   withLimit("address"),
	},
	"POST /v1/recipients/flush-cache": {summary: "Remove addresses from the recipient verification cache"},
	"GET /v1/directory":               {summary: "Export the directory and database definitions"},
	"POST /v1/directory":              {summary: "Add, update or remove directory entries"},
	"POST /v1/import":                 {summary: "Import the directory and database definitions"},
	"GET /v1/databases": {
		summary: "List mailbox databases",
		query:   withLimit(),
	},
	"GET /v1/databases/{name}": {summary: "Show a mailbox database"},
	"GET /v1/databases/{name}/active": {
		summary: "Get a database's active copy, or wait for the next activation",
		query:   []string{"after", "wait"},
	},
	"GET /v1/databases/{name}/verify": {
		summary: "Verify a copy's mailboxes against the Safety Net",
		query:   []string{"copy", "recipient", "start"},
	},
	"POST /v1/databases":                 {summary: "Add, update or remove databases and copies"},
	"POST /v1/databases/{name}/activate": {summary: "Activate a database copy"},
	"POST /v1/mailbox-hosts/{host}/{op}": {summary: "Switch databases away from or back to a mailbox server, or announce a reboot"},
	"POST /v1/databases/{name}/report":   {summary: "Report a copy's data-through time"},
	"POST /v1/databases/{name}/server":   {summary: "Report the health of the mail services on this member's host"},
	"GET /v1/requests": {
		summary: "List resubmit requests",
		query:   withLimit("all", "database"),
	},
	"GET /v1/requests/{id}":  {summary: "Show a resubmit request"},
	"POST /v1/requests":      {summary: "Create a resubmit request"},
	"POST /v1/requests/{op}": {summary: "Suspend, resume or cancel resubmit requests"},
	"GET /v1/status": {
		summary: "Show the boundary's status",
		query:   []string{"recent"},
	},
	"GET /v1/rates": {
		summary: "Show recent mail throughput",
		query:   []string{"minutes"},
	},
	"GET /v1/events": {
		summary: "List boundary events and administrative changes, newest first",
		query:   withLimit(api.EventFilterNames...),
	},
	"POST /v1/next-hops/{name}/test": {summary: "Log in to a next hop from every member"},
	"POST /v1/alerts/test":           {summary: "Send a test alert from this member"},
	"GET /v1/members": {
		summary: "List members",
		query:   withLimit(),
	},
	"GET /v1/members/former": {
		summary: "List removed members",
		query:   withLimit(),
	},
	"POST /v1/members/{name}/{op}":    {summary: "Drain, undrain or remove a member"},
	"POST /v1/members/{name}/set":     {summary: "Give this member another member's new address"},
	"POST /v1/members/{name}/readmit": {summary: "Let a removed member join again with the join secret"},
	"POST /v1/join-secret/revoke":     {summary: "Revoke the join secret"},
	"POST /v1/time/confirm":           {summary: "Confirm that the clocks are correct after a time jump"},
	"POST /v1/upgrade/finish":         {summary: "Finish an upgrade by switching to the new data format now"},
	"POST /v1/rollback/confirm":       {summary: "Acknowledge mail loss after a rollback or the expiry of held mail"},
	"POST /v1/leader":                 {summary: "Transfer leadership to another member"},
	"POST /v1/tokens":                 {summary: "Create a join token for a member or API client"},
	"GET /v1/tokens": {
		summary: "List valid tokens",
		query:   withLimit(),
	},
	"POST /v1/tokens/{id}/revoke": {summary: "Revoke a token"},
	"GET /v1/clients": {
		summary: "List API clients",
		query:   withLimit(),
	},
	"POST /v1/clients/{name}/{op}": {summary: "Remove an API client"},
	"GET /v1/ca":                   {summary: "Show the CA and its rotation progress"},
	"POST /v1/ca/{op}":             {summary: "Start or continue a CA rotation"},
	"POST /v1/state/hash":          {summary: "Compare the replicated state across all members"},
	"POST /v1/salvage": {
		summary: "Check which messages from a salvaged data directory the boundary never received",
	},
	"POST " + api.PathSalvageMessage: {
		summary: "Submit a salvaged message as a CBOR command followed by its content",
	},
	"POST " + api.PathSalvageContent + "{id}": {
		summary: "Upload message content that this member is missing, as the request body",
	},
	"POST /v1/snapshot": {
		summary: "Create a backup that includes all mail",
		query:   []string{"stale"},
	},
	"GET /v1/databases/{name}/roles": {summary: "Get the replication direction between a database's copies"},
	"POST " + api.PathRenew:          {summary: "Renew the calling client's certificate"},
}
