package hostconfig

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"

	"mailraft/internal/files"
	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/sshlink"
)

// ReadLink returns the port and secret that this host's default Dovecot
// instance uses to reach its peer.
func ReadLink(ctx context.Context) (sshlink.Config, error) {
	return dovecot.ReadLink(ctx, doveadm.Server{})
}

// Sync configures mailbox replication for a pair. It only exists on the driver,
// the server that runs the replication scheduler. Copy and PeerCopy name the
// driver's and the peer's copies of Database.
type Sync struct {
	Peer        string   `json:"peer"` // HOST:PORT of the peer's doveadm listener
	Database    string   `json:"database"`
	Copy        string   `json:"copy"`
	PeerCopy    string   `json:"peer_copy"`
	Members     []string `json:"members"`  // HOST:PORT of each member's cluster port
	IdentityDir string   `json:"identity"` // holds the certificate for connecting to Members
}

// syncFile returns the path of the Sync file for the Dovecot instance d. For
// the default instance, which has no explicit Config, the file is kept outside
// Dovecot's configuration directory. Sites often copy that directory to the
// peer, and the peer must not become a second driver.
func syncFile(d doveadm.Server) string {
	if d.Config == "" {
		return "/etc/mailraft/sync.json"
	}
	return filepath.Join(d.OwnDir(), "sync.json")
}

// ReadSync returns the replication configuration for d, or nil if this server
// isn't the driver.
func ReadSync(d doveadm.Server) (*Sync, error) { return readJSON[*Sync](syncFile(d)) }

// WriteSync saves s, making this server the driver. If s is nil, the server
// stops being the driver. The change takes effect when the service restarts.
func WriteSync(d doveadm.Server, s *Sync) error {
	if s == nil {
		return system.RemoveAll(syncFile(d))
	}

	text, _ := json.Marshal(s) // marshaling strings can't fail
	path := system.Path(syncFile(d))
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil { // may not exist unless mailraft was installed as a package
		return err
	}
	return files.WriteFile(path, text)
}
