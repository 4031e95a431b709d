package ingress

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
)

func TestOnlyOldSendersGetTheRSACertificate(t *testing.T) {
	until := time.Now().Add(time.Hour).Truncate(time.Second)
	read := func(certFile, keyFile string) (cert, key []byte) {
		cert, _ = os.ReadFile(certFile)
		key, _ = os.ReadFile(keyFile)
		return cert, key
	}
	issuer, _ := read(writeCertificate(t, t.TempDir(), 1, until))
	certFile, keyFile := writeCertificate(t, t.TempDir(), 2, until.Add(time.Hour))
	ecdsaCert, ecdsaKey := read(certFile, keyFile)
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(3), NotAfter: until}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	rsaCert := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	rsaKey := pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})

	write(t, certFile, slices.Concat(rsaCert, issuer, issuer, ecdsaCert, issuer))
	write(t, keyFile, slices.Concat(ecdsaKey, rsaKey))
	c, err := (&Certificates{Log: hclog.NewNullLogger()}).open(certFile, keyFile, false)
	if err != nil {
		t.Fatal(err)
	}
	if _, expires := c.validity(); !expires.Equal(until) {
		t.Errorf("expires %v, want the earlier time %v", expires, until)
	}
	onlyRSA := []uint16{tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256}
	for _, name := range []string{"", "other.example"} {
		for _, client := range []struct {
			config *tls.Config
			want   x509.PublicKeyAlgorithm
			chain  int
		}{
			{config: &tls.Config{}, want: x509.ECDSA, chain: 2},
			{config: &tls.Config{MaxVersion: tls.VersionTLS12}, want: x509.ECDSA, chain: 2},
			{config: &tls.Config{MaxVersion: tls.VersionTLS12, CipherSuites: onlyRSA}, want: x509.RSA, chain: 3},
		} {
			client.config.ServerName, client.config.InsecureSkipVerify = name, true
			near, far := net.Pipe()
			go func() { _ = tls.Server(far, c.currentConfig()).Handshake() }()
			conn := tls.Client(near, client.config)
			if err := conn.Handshake(); err != nil {
				t.Fatalf("name %q, want %v: %v", name, client.want, err)
			}
			if got := conn.ConnectionState().PeerCertificates; got[0].PublicKeyAlgorithm != client.want || len(got) != client.chain {
				t.Errorf("name %q: %v in a chain of %d, want %v and %d", name, got[0].PublicKeyAlgorithm, len(got), client.want, client.chain)
			}
			near.Close()
		}
	}

	write(t, certFile, ecdsaCert)
	if _, err := c.refresh(); err == nil || !strings.Contains(err.Error(), "only 1 of 2 keys") {
		t.Errorf("a key without a certificate: %v", err)
	}
}
