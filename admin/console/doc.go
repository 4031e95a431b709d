// Package console implements the web interface for monitoring and managing a
// mailraft cluster. It runs either on the loopback interface of an
// administrator's computer ([Listen]) or as a service on a Unix socket behind a
// reverse proxy ([ListenForProxy]).
//
// The console is a client of the HTTP API and has the privileges of its
// certificate. Pages are rendered on the server, so they work without
// JavaScript. Start with [Console] in console.go, which maps each URL to its
// handler. See access.go for authentication, and members.go for API calls and
// failover between members.
//
// # Pages
//
// Every page starts with a snapshot, which holds the cluster's status, the
// user's permissions, and a clock whose At, Minute and Age methods format
// times. Its Stopped field means that the responding member has no leader, so
// the status may be stale and no changes are allowed.
//
// The page's loader (a loadX method) then fetches any other data and returns a
// view, which names a template and holds its data. The data types' exported
// fields are read by the files in templates/. By convention, Mark selects a
// status icon, and a nil *timeText means that there's no time to show.
//
// A view's Regions are the parts of the page that update live. While the
// browser is connected, live.go reruns the loader and sends the regions that
// changed.
//
// # Actions
//
// An action is a change that the user can make (action.go). Its planner (a
// planX method) is called twice, and nothing is kept in between. On GET,
// r.isPreview is true and the action is shown as a confirmation dialog, often
// with the results of a dry run. On POST, the action is built again and
// committed, unless the state has changed since (dryrun.go). Committing replaces
// the API request's common fields, including DryRun, so a planner can use the same
// request for both.
package console
