// Package console implements the web interface for monitoring and managing a
// mailraft cluster. It runs either on the loopback interface of an
// administrator's computer ([Listen]) or as a service on a Unix socket behind a
// reverse proxy ([ListenForProxy]).
//
// The console is a client of the HTTP API and has the privileges of its
// certificate. Pages are rendered on the server, so they work without
// JavaScript. When JavaScript is enabled, an event stream keeps them up to
// date.
//
// Start with [Console] in console.go, which maps each URL to a loader that
// fetches the page's data. The data types' exported fields are read by the
// files in templates/. The rest of the shared code is in:
//
//   - access.go: authentication, and protection from other websites and local
//     users
//   - action.go: confirmation dialogs and changes
//   - live.go: live updates
//   - members.go: API calls and failover between members
package console
