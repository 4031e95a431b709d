package main

import (
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"golang.org/x/text/transform"
)

func TestMessageCannotControlATerminal(t *testing.T) {
	const message = "Subject: \x1b[31mgrün\r\n\r\n\tpay\rskip \u009b2J \x9b2J \u202etxt.exe\a\r\n"
	const want = "Subject: ?[31mgrün\n\n\tpayskip ?2J \ufffd2J ?txt.exe?\n"

	got, err := io.ReadAll(transform.NewReader(iotest.OneByteReader(strings.NewReader(message)), harmlessText()))
	if string(got) != want || err != nil {
		t.Errorf("got %q, %v, want %q", got, err, want)
	}
}
