package admin

import (
	"slices"

	"mailraft/admin/api"
)

// routeDoc is what docs/reference/openapi.json says about a route, besides its types.
type routeDoc struct {
	summary string
	query   []string // names of query parameters
}

// withLimit returns the query parameters of a list, each of which accepts a limit.
func withLimit(names ...string) []string {
	others := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return name == "limit" })
	return append([]string{"limit"}, others...)
}

// routeDocs describes each route, by its pattern.
var routeDocs = map[string]routeDoc{
	"GET /v1/messages": {
		summary: "List messages",
		query:   withLimit(append(slices.Clone(api.FilterNames), "detail")...),
	},
	"GET /v1/messages/{id}": {summary: "Show a message with its recipients and history"},
	"GET /v1/messages/{id}/content": {
		summary: "Get the content of a message",
		query:   []string{"raw"},
	},
	"POST /v1/messages/{op}": {
		summary: "Change messages, such as retry or remove them",
		query:   api.FilterNames,
	},
	"GET /v1/track": {
		summary: "List the history of a message, its resubmissions, or all messages with a Message-ID",
		query:   withLimit("id", "message_id"),
	},
	"GET /v1/tracking": {
		summary: "Find out what became of messages, also after their hold time, and of rejected mail",
		query:   append(slices.Clone(api.FilterNames), "before"),
	},
	"GET /v1/queues": {
		summary: "List queues",
		query:   withLimit(api.FilterNames...),
	},
	"GET /v1/queues/summary": {
		summary: "Sum up active messages by a property",
		query:   withLimit(append(slices.Clone(api.FilterNames), "by")...),
	},
	"POST /v1/queues/{op}": {summary: "Suspend, resume or retry queues"},
	"GET /v1/safetynet": {
		summary: "Sum up the Safety Net, and the mail that each passive copy would get",
		query:   []string{"disk"},
	},
	"POST /v1/safetynet/purge": {
		summary: "Delete the delivered mail of a client or sender before its hold time is over",
		query:   api.PurgeFilterNames,
	},
	"GET /v1/parameters": {
		summary: "List the parameters of the boundary",
		query:   withLimit("name"),
	},
	"POST /v1/parameters": {summary: "Set parameters of the boundary"},
	"GET /v1/domains": {
		summary: "List domains",
		query:   withLimit(),
	},
	"GET /v1/domains/{name}": {summary: "Show a domain"},
	"GET /v1/mailboxes": {
		summary: "List mailboxes",
		query:   withLimit(),
	},
	"GET /v1/mailboxes/{name}": {summary: "Show the mailbox with an address or alias"},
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
	"GET /v1/resolve": {
		summary: "Find out where mail to addresses goes",
		query:   withLimit("address"),
	},
	"POST /v1/recipients/forget": {summary: "Discard the remembered answers of mailbox servers about recipients"},
	"GET /v1/directory":          {summary: "Export the directory and the databases"},
	"POST /v1/directory":         {summary: "Add, change and remove objects of the directory"},
	"POST /v1/import":            {summary: "Import the directory and the databases"},
	"GET /v1/databases": {
		summary: "List mailbox databases",
		query:   withLimit(),
	},
	"GET /v1/databases/{name}": {summary: "Show a mailbox database"},
	"GET /v1/databases/{name}/active": {
		summary: "Get the active copy of a database, or wait for the next activation",
		query:   []string{"after", "wait"},
	},
	"GET /v1/databases/{name}/verify": {
		summary: "Compare the Safety Net with each mailbox of a copy",
		query:   []string{"copy", "recipient", "start"},
	},
	"POST /v1/databases":                 {summary: "Add, change and remove databases and copies"},
	"POST /v1/databases/{name}/activate": {summary: "Activate a copy of a database"},
	"POST /v1/mailbox-hosts/{host}/{op}": {summary: "Move databases away from a mailbox server, or back; announce its reboot"},
	"POST /v1/databases/{name}/report":   {summary: "Report up to which time a copy is complete"},
	"POST /v1/databases/{name}/server":   {summary: "Report what the server on this member's host has found about its programs"},
	"GET /v1/requests": {
		summary: "List resubmit requests",
		query:   withLimit("all", "database"),
	},
	"GET /v1/requests/{id}":  {summary: "Show a resubmit request"},
	"POST /v1/requests":      {summary: "Add a resubmit request"},
	"POST /v1/requests/{op}": {summary: "Suspend, resume or cancel resubmit requests"},
	"GET /v1/status": {
		summary: "Show the status of the boundary",
		query:   []string{"recent"},
	},
	"GET /v1/rates": {
		summary: "Show the mail of the last minutes",
		query:   []string{"minutes"},
	},
	"GET /v1/events": {
		summary: "List what happened to the boundary, and what administrators changed, the newest first",
		query:   withLimit(api.EventFilterNames...),
	},
	"POST /v1/alerts/test": {summary: "Send a test alert from the member that replies"},
	"GET /v1/members": {
		summary: "List members",
		query:   withLimit(),
	},
	"GET /v1/members/former": {
		summary: "List members that were removed",
		query:   withLimit(),
	},
	"POST /v1/members/{name}/{op}": {summary: "Drain or remove a member"},
	"POST /v1/members/{name}/set":  {summary: "Tell this member where another one is"},
	"POST /v1/time/confirm":        {summary: "Confirm that the clocks are right after a jump"},
	"POST /v1/upgrade/finish":      {summary: "Use the format of the new version now"},
	"POST /v1/rollback/confirm":    {summary: "Confirm that mail may be missing after all members were rolled back"},
	"POST /v1/leader":              {summary: "Transfer the leadership"},
	"POST /v1/tokens":              {summary: "Create a token with which a member or client can join"},
	"GET /v1/tokens": {
		summary: "List the tokens that can still be used",
		query:   withLimit(),
	},
	"POST /v1/tokens/{id}/revoke": {summary: "Revoke a token"},
	"GET /v1/clients": {
		summary: "List clients of the API",
		query:   withLimit(),
	},
	"POST /v1/clients/{name}/{op}": {summary: "Remove a client"},
	"GET /v1/ca":                   {summary: "Show the CA and the progress of its rotation"},
	"POST /v1/ca/{op}":             {summary: "Start or continue a rotation of the CA"},
	"POST /v1/state/hash":          {summary: "Compare the state of all members"},
	"POST /v1/salvage": {
		summary: "Find the messages of a data directory that the boundary has never received",
	},
	"POST " + api.PathSalvaged: {
		summary: "Accept such a message; the body is a command in CBOR and the content",
	},
	"POST " + api.PathSupplied + "{id}": {
		summary: "Store the content of a message, if this member lacks it; the body is the content",
	},
	"POST /v1/snapshot": {
		summary: "Save a backup with all mail",
		query:   []string{"stale"},
	},
	"GET /v1/databases/{name}/roles": {summary: "Get the direction in which the copies of a database are replicated"},
	"POST " + api.PathRenew:          {summary: "Renew the certificate of the client"},
}
