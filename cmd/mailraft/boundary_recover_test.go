package main

import (
	"errors"
	"io"
	"testing"

	"mailraft/member/config"
	"mailraft/member/recovery"
)

func TestRecoverFailsIfReportCannotBeWritten(t *testing.T) {
	r, w := io.Pipe()
	r.Close()
	s := &session{output: outputJSON, isDryRun: true, rawOut: w, errs: screen{io.Discard}}
	if err := reportRecovery(s, config.Config{}, recovery.Recovery{}, recovery.ErrNotConfirmed); !errors.Is(err, io.ErrClosedPipe) {
		t.Errorf("got %v, want the write error", err)
	}
}
