package api

// MonitorSocket is the Unix socket on which users in MonitorGroup can query a
// member's status. MonitorGroup is separate from the service's own group, which
// can read keys and passwords.
const (
	MonitorSocket = "/run/mailraft/status.sock"
	MonitorGroup  = "mailraft-status"
)

// PathRenew is the endpoint for renewing a client certificate.
const PathRenew = "/v1/certificate"

// TypeBackup is the media type of a backup.
const TypeBackup = "application/vnd.mailraft.backup"
