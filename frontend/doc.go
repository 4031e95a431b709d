// Package frontend is a stateless SMTP proxy. It gives clients one address for all members
// (servers) of a boundary (cluster), so that members can join, leave or fail without the
// clients noticing.
//
// A front end runs the SMTP sessions of its clients, and hands each transaction over
// to a member while the client sends it. The client gets the 250 for a message only
// from the member. Because a front end stores no mail, any number of them can run
// side by side, and each can stop at any time: a client without an answer sends the
// message again.
//
// Package smtpd implements the sessions, for members and front ends alike. The
// members decide which recipients they accept.
package frontend
