// Package dsn composes delivery status notifications (DSNs, RFC 3461): bounces,
// delay warnings, and reports of successful delivery, relaying or group
// expansion.
//
// Fill in a Notification and call its Write method. The result is a
// multipart/report message (RFC 3462) containing a human-readable explanation,
// a machine-readable status (RFC 3464), and the original message or its header.
// Use ReadMessage or ReadHeader to load the original.
//
// The package doesn't send mail or read the clock, so the same Notification
// always produces the same bytes.
package dsn
