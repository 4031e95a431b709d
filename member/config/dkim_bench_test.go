package config

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/emersion/go-msgauth/dkim"
)

// BenchmarkSigning measures what a DKIM signature adds to a delivery attempt, for
// docs/development/measurements.md. It reports CPU time, which a busy machine affects less.
func BenchmarkSigning(b *testing.B) {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		b.Fatal(err)
	}
	d := Deliver{DKIM: []DKIM{{Domain: "example.org", Selector: "relay", KeyFile: filepath.Join(b.TempDir(), "dkim.pem")}}}
	block := &pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)}
	if err := os.WriteFile(d.DKIM[0].KeyFile, pem.EncodeToMemory(block), 0o600); err != nil {
		b.Fatal(err)
	}

	for _, kilobytes := range []int{2, 75, 10_000} {
		b.Run(fmt.Sprint(kilobytes, "KB"), func(b *testing.B) {
			text := "From: shop@example.org\r\n\r\n" + strings.Repeat(strings.Repeat("x", 78)+"\r\n", kilobytes*1000/80)
			var before, after syscall.Rusage
			err := syscall.Getrusage(syscall.RUSAGE_SELF, &before)
			for b.Loop() {
				options, err := d.SigningKey("example.org")
				if err != nil {
					b.Fatal(err)
				}
				if err := dkim.Sign(io.Discard, strings.NewReader(text), options); err != nil {
					b.Fatal(err)
				}
			}

			if err := errors.Join(err, syscall.Getrusage(syscall.RUSAGE_SELF, &after)); err != nil {
				b.Fatal(err)
			}
			used := after.Utime.Nano() + after.Stime.Nano() - before.Utime.Nano() - before.Stime.Nano()
			b.ReportMetric(float64(used)/1e6/float64(b.N), "cpu-ms/op")
		})
	}
}
