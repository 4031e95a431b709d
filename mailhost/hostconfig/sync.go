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

// ReadLink returns the port and the secret with which the usual Dovecot of this host reaches its peer.
func ReadLink(ctx context.Context) (sshlink.Config, error) {
	return dovecot.ReadLink(ctx, doveadm.Server{})
}

// Sync says what the synchronization of a pair works on. Only one server has it, the driver.
type Sync struct {
	Peer        string   `json:"peer"` // HOST:PORT of the other server's doveadm port
	Database    string   `json:"database"`
	Copy        string   `json:"copy"`
	PeerCopy    string   `json:"peer_copy"`
	Members     []string `json:"members"`  // HOST:PORT of their cluster ports
	IdentityDir string   `json:"identity"` // has the certificate for these ports
}

// findSyncFile returns the file with the Sync of a Dovecot. That of the usual one is not among Dovecot's settings, because sites
// copy those to the other server, which must not become a second driver.
func findSyncFile(d doveadm.Server) string {
	if d.Config == "" {
		return "/etc/mailraft/sync.json"
	}
	return filepath.Join(d.OwnDir(), "sync.json")
}

// ReadSync returns nil unless this server is the driver.
func ReadSync(d doveadm.Server) (*Sync, error) { return readJSON[*Sync](findSyncFile(d)) }

// WriteSync makes this server the driver, or ends that role if s is nil. The service reads it when it starts.
func WriteSync(d doveadm.Server, s *Sync) error {
	if s == nil {
		return system.RemoveAll(findSyncFile(d))
	}

	text, _ := json.Marshal(s) // strings cannot fail
	path := system.Path(findSyncFile(d))
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil { // only the package creates it
		return err
	}
	return files.WriteFile(path, text)
}
