package admin

import (
	"iter"
	"net/http"
	"slices"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
)

// routes returns all requests that the API answers: the method and path of each, a summary, and the function
// that answers it. docs/openapi.json is generated from this table. route.go explains the kinds of routes.
func (s *Server) routes() []route {
	return slices.Concat(s.mailRoutes(), s.directoryRoutes(), s.databaseRoutes(), s.requestRoutes(), s.boundaryRoutes())
}

func (s *Server) mailRoutes() []route {
	return []route{
		listRoute(s, "GET /v1/messages", "List messages", s.listMessages).withQuery(api.FilterNames...).withQuery("detail"),
		showRoute(s, "GET /v1/messages/{id}", "Show a message with its recipients and history", s.showMessage),
		{
			pattern: "GET /v1/messages/{id}/content",
			summary: "Get the content of a message",
			query:   []string{"raw"},
			media:   "message/rfc822",
			handler: s.serveContent,
		},
		changeRoute(s, "POST /v1/messages/{op}", "Change messages, such as retry or remove them",
			api.MessageVerbs, s.planMessages).withQuery(api.FilterNames...),
		searchRoute(s, "GET /v1/track", "List the history of a message, its resubmissions, or all messages with a Message-ID",
			s.listEvents).withQuery("id", "message_id"),
		showRoute(s, "GET /v1/tracking", "Find out what became of messages, also after their hold time, and of rejected mail",
			s.searchTracking).withQuery(api.FilterNames...).withQuery("before"),
		listRoute(s, "GET /v1/queues", "List queues", s.listQueues).withQuery(api.FilterNames...),
		listRoute(s, "GET /v1/queues/summary", "Sum up active messages by a property",
			s.summarizeQueues).withQuery(api.FilterNames...).withQuery("by"),
		changeRoute(s, "POST /v1/queues/{op}", "Suspend, resume or retry queues",
			[]ops.Op{ops.Suspend, ops.Resume, ops.Retry}, s.planQueues),
		showRoute(s, "GET /v1/safetynet", "Sum up the Safety Net, and the mail that each passive copy would get",
			s.describeCoverage).withQuery("disk"),
		changeRoute(s, "POST /v1/safetynet/purge", "Delete the delivered mail of a client or sender before its hold time is over",
			nil, planPurge).withQuery(api.PurgeFilterNames...),
	}
}

func (s *Server) directoryRoutes() []route {
	return []route{
		listRoute(s, "GET /v1/parameters", "List the parameters of the boundary", listParameters).withQuery("name"),
		changeRoute(s, "POST /v1/parameters", "Set parameters of the boundary", nil, s.planParameters),
		listRoute(s, "GET /v1/domains", "List domains", listObjects((*tables.View).Domains)),
		showRoute(s, "GET /v1/domains/{name}", "Show a domain", showObject("domain", lookUpDomain)),
		listRoute(s, "GET /v1/mailboxes", "List mailboxes", listObjects(uniqueMailboxes)),
		showRoute(s, "GET /v1/mailboxes/{name}", "Show the mailbox with an address or alias", showObject("mailbox", lookUpMailbox)),
		listRoute(s, "GET /v1/groups", "List groups", listObjects((*tables.View).Groups)),
		showRoute(s, "GET /v1/groups/{name}", "Show a group", showObject("group", lookUpGroup)),
		listRoute(s, "GET /v1/next-hops", "List next hops", listObjects((*tables.View).NextHops)),
		showRoute(s, "GET /v1/next-hops/{name}", "Show a next hop", showObject("next hop", (*tables.View).NextHop)),
		listRoute(s, "GET /v1/resolve", "Find out where mail to addresses goes", s.resolveAddresses).withQuery("address"),
		changeRoute(s, "POST /v1/recipients/forget", "Discard the remembered answers of mailbox servers about recipients",
			nil, planForgetting),
		showRoute(s, "GET /v1/directory", "Export the directory and the databases", exportDirectory),
		changeRoute(s, "POST /v1/directory", "Add, change and remove objects of the directory", nil, s.planDirectory),
		orderRoute(s, "POST /v1/import", "Import the directory and the databases", s.importDirectory),
	}
}

func (s *Server) databaseRoutes() []route {
	return []route{
		listRoute(s, "GET /v1/databases", "List mailbox databases", listObjects(view.Databases)),
		showRoute(s, "GET /v1/databases/{name}", "Show a mailbox database", showObject("database", lookUpDatabase)),
		jsonRoute("GET /v1/databases/{name}/active", "Get the active copy of a database, or wait for the next activation",
			s.pollActiveCopy).withQuery("after", "wait"),
		{
			pattern: "GET /v1/databases/{name}/verify",
			summary: "Compare the Safety Net with each mailbox of a copy",
			query:   []string{"copy", "recipient", "start"},
			reply:   api.List[api.MailboxCheck]{},
			handler: s.serveVerification,
		},
		changeRoute(s, "POST /v1/databases", "Add, change and remove databases and copies", nil, s.planDatabase),
		orderRoute(s, "POST /v1/databases/{name}/activate", "Activate a copy of a database", s.activateCopy),
		changeRoute(s, "POST /v1/mailbox-hosts/{host}/{op}", "Move databases away from a mailbox server, or back",
			[]ops.Op{ops.Vacate, ops.Return, ops.Resume}, s.planMailboxHost),
		s.reportRoute(),
		s.rolesRoute(),
	}
}

// reportRoute stands apart, because mailbox servers may use only this route and rolesRoute.
func (s *Server) reportRoute() route {
	return changeRoute(s, "POST /v1/databases/{name}/report", "Report up to which time a copy is complete", nil, planCopyReport)
}

func (s *Server) requestRoutes() []route {
	return []route{
		listRoute(s, "GET /v1/requests", "List resubmit requests", listRequests).withQuery("all", "database"),
		showRoute(s, "GET /v1/requests/{id}", "Show a resubmit request", showRequest),
		orderRoute(s, "POST /v1/requests", "Add a resubmit request", s.addRequest),
		changeRoute(s, "POST /v1/requests/{op}", "Suspend, resume or cancel resubmit requests",
			[]ops.Op{ops.Suspend, ops.Resume, ops.Cancel}, planRequests),
	}
}

func (s *Server) boundaryRoutes() []route {
	return []route{
		showRoute(s, "GET /v1/status", "Show the status of the boundary", s.showStatus).withQuery("recent"),
		showRoute(s, "GET /v1/rates", "Show the mail of the last minutes", s.showRates).withQuery("minutes"),
		listRoute(s, "GET /v1/events", "List what happened to the boundary, and what administrators changed, the newest first",
			listBoundaryEvents).withQuery(api.EventFilterNames...),
		orderRoute(s, "POST /v1/alerts/test", "Send a test alert from the member that replies", s.testAlert),
		listRoute(s, "GET /v1/members", "List members", s.listMembers),
		listRoute(s, "GET /v1/members/former", "List members that were removed", listObjects((*tables.View).Formers)),
		changeRoute(s, "POST /v1/members/{name}/{op}", "Drain or remove a member",
			[]ops.Op{ops.Drain, ops.Undrain, ops.Remove}, s.planMember),
		orderRoute(s, "POST /v1/members/{name}/set", "Tell this member where another one is", s.findMovedMember),
		changeRoute(s, "POST /v1/time/confirm", "Confirm that the clocks are right after a jump", nil, planTimeConfirmation),
		changeRoute(s, "POST /v1/upgrade/finish", "Use the format of the new version now", nil, s.planUpgradeFinish),
		changeRoute(s, "POST /v1/rollback/confirm", "Confirm that mail may be missing after all members were set back",
			nil, planConfirmation),
		orderRoute(s, "POST /v1/leader", "Transfer the leadership", s.transferLeader),
		orderRoute(s, "POST /v1/tokens", "Create a token with which a member or client can join", s.createToken),
		listRoute(s, "GET /v1/tokens", "List the tokens that can still be used", listObjects(openTokens)),
		changeRoute(s, "POST /v1/tokens/{id}/revoke", "Revoke a token", nil, planRevocation),
		listRoute(s, "GET /v1/clients", "List clients of the API", listObjects((*tables.View).Peers)),
		changeRoute(s, "POST /v1/clients/{name}/{op}", "Remove a client", []ops.Op{ops.Remove}, planClientRemoval),
		showRoute(s, "GET /v1/ca", "Show the CA and the progress of its rotation", s.showCA),
		changeRoute(s, "POST /v1/ca/{op}", "Start or continue a rotation of the CA", []ops.Op{ops.Rotate, ops.Finish}, s.planCA),
		orderRoute(s, "POST /v1/state/hash", "Compare the state of all members", s.compareStates),
		orderRoute(s, "POST /v1/salvage", "Find the messages of a data directory that the boundary has never received", s.findStranded),
		jsonRoute("POST "+api.PathSalvaged, "Accept such a message; the body is a command in CBOR and the content", s.acceptSalvaged),
		jsonRoute("POST "+api.PathSupplied+"{id}", "Store the content of a message, if this member lacks it; the body is the content",
			s.supplyContent),
		{
			pattern: "POST /v1/snapshot",
			summary: "Save a backup with all mail",
			query:   []string{"stale"},
			media:   api.TypeBackup,
			handler: s.serveBackup,
		},
	}
}

// listObjects adapts a function that needs only the state to listRoute.
func listObjects[T any](find func(*tables.View) iter.Seq[T]) readFunc[iter.Seq[T]] {
	return func(_ *http.Request, v *tables.View, _ api.AsOf) (iter.Seq[T], error) { return find(v), nil }
}

// showObject adapts a function that looks up an object to showRoute. The path has the name of the object.
func showObject[T any](kind string, lookUp func(v *tables.View, name string) (T, bool)) readFunc[api.One[T]] {
	return func(r *http.Request, v *tables.View, as api.AsOf) (one api.One[T], err error) {
		item, exists := lookUp(v, r.PathValue("name"))
		if !exists {
			return one, api.NotFoundf("there is no %s %q", kind, r.PathValue("name"))
		}
		return api.One[T]{AsOf: as, Item: item}, nil
	}
}
