// Package api has the documents of the HTTP API with which administrators see and change a boundary. It also has a
// client for that API.
//
// Commands and other programs need only this package. It defines the JSON of requests and replies, to which
// fields are only ever added, and how a client names messages and points in time. It does not know how a member
// answers. The comments of types and fields become the descriptions in docs/reference/openapi.json.
package api
