package api

// MonitorSocket is where the users in MonitorGroup can ask for the status of the member. The group of the
// service is not used for this, because that group reads keys and passwords.
const (
	MonitorSocket = "/run/mailraft/status.sock"
	MonitorGroup  = "mailraft-status"
)

// PathRenew is where a client renews its certificate.
const PathRenew = "/v1/certificate"

// TypeBackup is the media type of a backup.
const TypeBackup = "application/vnd.mailraft.backup"
