package enroll

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"

	"mailraft/cluster/pki"
	"mailraft/cluster/port"
	"mailraft/internal/files"
)

// Names of the files in the directory of an identity.
const (
	FileKey  = "key.pem"
	FileCert = "cert.pem"
	FileCA   = "ca.pem"

	filePendingKey = "pending-key.pem" // of a host that has asked to join, until it has its certificate
)

// Credentials are the key, the certificate and the trusted CAs of a member or a client of
// the API, with which it connects to the cluster port. They are stored in a directory. A renewed
// certificate or a new CA is used from the next handshake on, without a restart.
type Credentials struct {
	dir     string
	current atomic.Pointer[port.Credentials]
}

// Join gets a certificate for a new key from the member at addr, and stores the credentials in dir.
// It sets r.CSR. The old credentials in dir stay if the member refuses.
func Join(ctx context.Context, dir, addr string, token pki.Token, r Request) (Response, error) {
	pending := filepath.Join(dir, filePendingKey)
	key, csr, err := pendingRequest(pending)
	if err != nil {
		return Response{}, err
	}

	r.CSR = csr
	response, err := Ask(ctx, addr, token, r)
	if err != nil {
		return response, err
	}

	if err := files.WriteFile(filepath.Join(dir, FileKey), key); err != nil {
		return response, err
	}
	issued := Renewal{Cert: response.Cert, CAs: [][]byte{response.CA}}
	if response.OtherCA != nil {
		issued.CAs = append(issued.CAs, response.OtherCA)
	}
	if err := writeRenewal(dir, issued); err != nil {
		return response, err
	}
	return response, os.Remove(pending)
}

// ResumeJoin makes the next Join use the key of one that has succeeded, if there was any. It is for a caller that was
// interrupted before it had stored the answer.
func ResumeJoin(dir string) {
	_ = os.Link(filepath.Join(dir, FileKey), filepath.Join(dir, filePendingKey)) // fails unless only the first key exists
}

// pendingRequest returns the key with which this host asks to join, and a certificate request for it. The key is saved
// at path first. If the answer gets lost, the boundary accepts the used token again only with the same key.
func pendingRequest(path string) (key, csr []byte, err error) {
	key, _ = os.ReadFile(path) // ParseKey fails if the file is missing
	if signer, err := pki.ParseKey(key); err == nil {
		csr, err = pki.RequestFor(signer)
		return key, csr, err
	}
	if key, csr, err = pki.NewRequest(); err != nil {
		return nil, nil, err
	}
	return key, csr, files.WriteFile(path, key)
}

// Open reads the credentials in a directory.
func Open(dir string) (*Credentials, error) {
	c := &Credentials{dir: dir}
	return c, c.reload()
}

// Current returns the credentials as the cluster port needs them.
func (c *Credentials) Current() port.Credentials { return *c.current.Load() }

// Replace stores a renewed certificate with its CAs.
func (c *Credentials) Replace(r Renewal) error {
	if err := writeRenewal(c.dir, r); err != nil {
		return err
	}
	return c.reload()
}

// SetCertificate stores a new certificate for the same key.
func (c *Credentials) SetCertificate(der []byte) error {
	if err := writeCertificates(c.dir, FileCert, der); err != nil {
		return err
	}
	return c.reload()
}

// SetCAs stores the certificates of the trusted CAs.
func (c *Credentials) SetCAs(ders [][]byte) error {
	if err := writeCertificates(c.dir, FileCA, ders...); err != nil {
		return err
	}
	return c.reload()
}

// writeRenewal writes the CAs first, so that the old certificate is still valid after a crash in between.
func writeRenewal(dir string, r Renewal) error {
	if err := writeCertificates(dir, FileCA, r.CAs...); err != nil {
		return err
	}
	return writeCertificates(dir, FileCert, r.Cert)
}

func writeCertificates(dir, file string, ders ...[]byte) error {
	var text []byte
	for _, der := range ders {
		text = append(text, pki.EncodeCert(der)...)
	}
	return files.WriteFile(filepath.Join(dir, file), text)
}

func (c *Credentials) reload() error {
	creds, err := Read(c.dir)
	if err == nil {
		c.current.Store(&creds)
	}
	return err
}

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
	// The file has two certificates while the CA is replaced. CADER is the one that signed cert.
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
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

// CheckOwner returns an error if the key in a directory belongs to another user, or if other users
// have access to it. A renewal must not run then: it writes files that only this user can read,
// which would lock the other users out.
func CheckOwner(dir string) error {
	path := filepath.Join(dir, FileKey)
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	stat, ok := info.Sys().(*syscall.Stat_t)
	hasOtherOwner := ok && int(stat.Uid) != os.Geteuid()
	isShared := info.Mode().Perm()&0o077 != 0
	if hasOtherOwner || isShared {
		return fmt.Errorf("%s is readable by other users or owned by another user", path)
	}
	return nil
}
