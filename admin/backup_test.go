package admin

import (
	"bytes"
	"context"
	"io"
	"strings"
	"testing"

	"mailraft/admin/admintest"

	"github.com/hashicorp/go-hclog"
)

type emptyBackup struct{}

func (emptyBackup) Save(context.Context, io.Writer) error { return nil }

func TestABackupIsLoggedWithTheNameOfTheAdministrator(t *testing.T) {
	var out bytes.Buffer
	s := newServer(admintest.New(t))
	s.Logger, s.Backup = hclog.New(&hclog.LoggerOptions{Output: &out, Level: hclog.Error}), emptyBackup{}
	body, err := clientOf(t, s).Save(t.Context(), "ann", false)
	if err != nil {
		t.Fatal(err)
	}
	defer body.Close()
	if !strings.Contains(out.String(), "backup requested: by=ann") {
		t.Errorf("the log has no name:\n%s", &out)
	}
}
