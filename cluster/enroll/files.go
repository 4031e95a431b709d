package enroll

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"mailraft/cluster/port"
)

// Names of the files in the directory of an identity.
const (
	FileKey  = "key.pem"
	FileCert = "cert.pem"
	FileCA   = "ca.pem"
)

// Read returns the credentials in a directory.
func Read(dir string) (port.Credentials, error) {
	cert, err := tls.LoadX509KeyPair(filepath.Join(dir, FileCert), filepath.Join(dir, FileKey))
	if err != nil {
		return port.Credentials{}, fmt.Errorf("read certificate: %w", err)
	}
	text, err := os.ReadFile(filepath.Join(dir, FileCA))
	if err != nil {
		return port.Credentials{}, fmt.Errorf("read CA certificate: %w", err)
	}
	creds := port.Credentials{Cert: cert, CA: x509.NewCertPool()}
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) { // two certificates while the CA is replaced
		ca, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return port.Credentials{}, fmt.Errorf("read CA certificate: %w", err)
		}
		creds.CA.AddCert(ca)
		creds.CAs = append(creds.CAs, ca.Raw)
		if creds.CADER == nil || cert.Leaf.CheckSignatureFrom(ca) == nil {
			creds.CADER = ca.Raw
		}
	}
	if creds.CADER == nil {
		return port.Credentials{}, fmt.Errorf("%s contains no certificate", filepath.Join(dir, FileCA))
	}
	return creds, nil
}

// CheckOwner returns an error if the key in a directory belongs to another user, or if
// others can read it. Then a renewed key, readable only for this user, would lock them out.
func CheckOwner(dir string) error {
	path := filepath.Join(dir, FileKey)
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	if s, ok := info.Sys().(*syscall.Stat_t); ok && int(s.Uid) != os.Geteuid() || info.Mode().Perm()&0o077 != 0 {
		return fmt.Errorf("%s can be read by other users, or belongs to one", path)
	}
	return nil
}
