package admin

import (
	"iter"
	"strconv"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
)

// routes lists every API endpoint and the function that implements it. See
// route.go for the different kinds of route. Any further arguments to
// changeRoute are the valid values of {op}. docs/reference/openapi.json is
// generated from this table and routedoc_test.go.
var routes = []route{
	// Mail
	listRoute("GET /v1/messages", listMessages),
	showRoute("GET /v1/messages/{id}", showMessage),
	{pattern: "GET /v1/messages/{id}/content", mediaType: "message/rfc822", handler: serveContent},
	changeRoute("POST /v1/messages/{op}", planMessages, api.MessageVerbs...),
	// /v1/tracking/events gives the history of specific messages, while
	// /v1/tracking searches the long-term tracking records.
	listRoute("GET /v1/tracking/events", listMessageEvents),
	showRoute("GET /v1/tracking", searchTracking),
	listRoute("GET /v1/queues", listQueues),
	listRoute("GET /v1/queues/summary", summarizeQueues),
	changeRoute("POST /v1/queues/{op}", planQueues, ops.Suspend, ops.Resume, ops.Retry),
	showRoute("GET /v1/safetynet", describeCoverage),
	changeRoute("POST /v1/safetynet/purge", planPurge),

	// Parameters and the directory
	listRoute("GET /v1/parameters", listParameters),
	changeRoute("POST /v1/parameters", planParameters),
	listRoute("GET /v1/domains", listObjects((*tables.View).Domains)),
	showRoute("GET /v1/domains/{name}", showObject(ops.Domain, lookupDomain)),
	listRoute("GET /v1/mailboxes", listObjects(view.Mailboxes)),
	showRoute("GET /v1/mailboxes/{name}", showObject(ops.Mailbox, lookupMailbox)),
	listRoute("GET /v1/groups", listObjects((*tables.View).Groups)),
	showRoute("GET /v1/groups/{name}", showObject(ops.Group, lookupGroup)),
	listRoute("GET /v1/next-hops", listObjects((*tables.View).NextHops)),
	showRoute("GET /v1/next-hops/{name}", showObject(ops.NextHop, (*tables.View).NextHop)),
	actionRoute("POST /v1/next-hops/{name}/test", testNextHop),
	listRoute("GET /v1/applications", listObjects(listApplications)),
	showRoute("GET /v1/applications/{name}", showObject(ops.Application, lookupApplication)),
	listRoute("GET /v1/resolve", resolveAddresses),
	changeRoute("POST /v1/recipients/flush-cache", planCacheFlush),
	showRoute("GET /v1/directory", exportDirectory),
	queueLarge(changeRoute("POST /v1/directory", planDirectory), maxLimitedBody),
	queueLarge(actionRoute("POST /v1/import", importDirectory), 0 /* even a short file can remove everything */),

	// Mailbox databases
	listRoute("GET /v1/databases", listObjects(view.Databases)),
	showRoute("GET /v1/databases/{name}", showObject(ops.Database, lookupDatabase)),
	jsonRoute("GET /v1/databases/{name}/active", pollActiveCopy),
	{pattern: "GET /v1/databases/{name}/verify", response: api.List[api.MailboxCheck]{}, handler: serveVerification},
	changeRoute("POST /v1/databases", planDatabase),
	actionRoute("POST /v1/databases/{name}/activate", activateCopy),
	changeRoute("POST /v1/mailbox-hosts/{host}/{op}", planMailboxHost,
		ops.Vacate, ops.Return, ops.Resume, ops.Shutdown, ops.Handover, ops.Boot, ops.Failback),
	actionRoute("POST /v1/databases/{name}/server", recordServerReport),
	reportRoute,
	rolesRoute,

	// Resubmit requests
	listRoute("GET /v1/requests", listRequests),
	showRoute("GET /v1/requests/{id}", showRequest),
	actionRoute("POST /v1/requests", addRequest),
	changeRoute("POST /v1/requests/{op}", planRequests, ops.Suspend, ops.Resume, ops.Cancel),

	// The cluster
	showRoute("GET /v1/status", showStatus),
	showRoute("GET /v1/rates", showRates),
	listRoute("GET /v1/events", listBoundaryEvents),
	actionRoute("POST /v1/alerts/test", testAlert),
	listRoute("GET /v1/members", listMembers),
	listRoute("GET /v1/members/former", listObjects((*tables.View).FormerMembers)),
	changeRoute("POST /v1/members/{name}/{op}", planMember, ops.Drain, ops.Undrain, ops.Remove),
	actionRoute("POST /v1/members/{name}/set", setMemberAddress),
	changeRoute("POST /v1/members/{name}/readmit", planReadmission),
	changeRoute("POST /v1/time/confirm", planTimeConfirmation),
	changeRoute("POST /v1/upgrade/finish", planUpgradeFinish),
	changeRoute("POST /v1/rollback/confirm", planRollbackConfirmation),
	actionRoute("POST /v1/leader", transferLeader),
	actionRoute("POST /v1/tokens", createToken),
	listRoute("GET /v1/tokens", listTokens),
	changeRoute("POST /v1/tokens/{id}/revoke", planRevocation),
	changeRoute("POST /v1/join-secret/revoke", planSecretRevocation),
	// The replicated state calls an API client a Peer.
	listRoute("GET /v1/clients", listObjects((*tables.View).Peers)),
	changeRoute("POST /v1/clients/{name}/{op}", planClientRemoval, ops.Remove),
	showRoute("GET /v1/ca", showCA),
	changeRoute("POST /v1/ca/{op}", planCA, ops.Rotate, ops.Finish),
	actionRoute("POST /v1/state/hash", compareStates),
	actionRoute("POST /v1/salvage", findStranded),
	jsonRoute("POST "+api.PathSalvageMessage, acceptSalvaged),
	jsonRoute("POST "+api.PathSalvageContent+"{id}", supplyContent),
	{pattern: "POST /v1/snapshot", mediaType: api.TypeBackup, handler: serveBackup},
}

// postParameters lists the query parameters of the POST routes that take any.
var postParameters = map[string][]string{
	"POST /v1/messages/{op}":   api.FilterNames,
	"POST /v1/safetynet/purge": api.PurgeFilterNames,
	"POST /v1/snapshot":        {"stale"},
}

// Apart from certificate renewal, these are the only routes available to an API
// client with the "mailbox" role, which is meant for mailbox servers. The
// ".../server" route is excluded because its health reports can trigger a
// failover.
var (
	reportRoute = changeRoute("POST /v1/databases/{name}/report", planCopyReport)
	rolesRoute  = jsonRoute("GET /v1/databases/{name}/roles", showRoles)
)

// listObjects adapts a function that only needs a state view for use with listRoute.
func listObjects[T any](list func(*tables.View) iter.Seq[T]) responseFunc[iter.Seq[T]] {
	return func(c *call) (iter.Seq[T], error) { return list(c.view), nil }
}

// showObject adapts a lookup function for use with showRoute. The object's name
// comes from {name} in the path.
func showObject[T any, N ~string](kind ops.Object, lookup func(v *tables.View, name N) (T, bool)) responseFunc[api.One[T]] {
	return func(c *call) (one api.One[T], err error) {
		name := N(c.r.PathValue("name"))
		item, exists := lookup(c.view, name)
		if !exists {
			return one, api.NotFoundf("%s %q not found", kind, name)
		}
		return api.One[T]{AsOf: c.asOf, Item: item, Version: formatVersion(c.view.VersionOf(kind, string(name)))}, nil
	}
}

// formatVersion returns an object's version as a string, since JSON numbers
// can't portably hold 64 bits.
func formatVersion(version uint64) string { return strconv.FormatUint(version, 16) }
