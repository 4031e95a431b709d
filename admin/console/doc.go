// Package console serves the pages with which administrators see and control a boundary in a
// browser. It listens on the loopback interface of the administrator's computer, or as a service
// on a Unix socket for the site's reverse proxy.
//
// The console is a client of the HTTP API, and has the rights of its certificate. It renders each
// page on the server, so the pages work without scripts. With scripts, an event stream replaces the
// regions that have changed. access.go describes how the pages are protected from other web pages
// and from other users of the same computer.
package console
