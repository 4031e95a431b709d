//go:build e2e

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// certbot runs its hook only once per renewal, so the hook should only fail if
// the certificate and key don't match.
func TestCertbotHook(t *testing.T) {
	t.Parallel()
	hook, err := os.ReadFile("../../deploy/packaging/certbot-hook.sh")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	inDir := strings.NewReplacer("/etc/", dir+"/", " -g mailraft", "", "-u mailraft -- ", "--version && ", "systemctl ", "false ")
	if err := os.WriteFile(filepath.Join(dir, "hook"), []byte(inDir.Replace(string(hook))), 0o700); err != nil {
		t.Fatal(err)
	}
	const script = `
		live=$PWD/letsencrypt/live/mx
		issue() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=mx -keyout $1 -out $live/fullchain.pem; }
		mkdir -p $live mailraft
		printf '[smtp]\n# tls-cert = ""\n# tls-key  = ""\n' >mailraft/mailraft.toml
		issue $live/privkey.pem
		sh hook mx
		grep "^tls-key .*/mx.key" mailraft/mailraft.toml

		echo 'nonsense =' >>mailraft/mailraft.toml
		issue $live/privkey.pem
		RENEWED_LINEAGE=$live sh hook
		cmp $live/fullchain.pem mailraft/mx.pem

		cp mailraft/mx.pem good.pem
		issue other.key
		if RENEWED_LINEAGE=$live sh hook; then exit 1; fi
		cmp good.pem mailraft/mx.pem`
	cmd := exec.Command("sh", "-exc", script)
	cmd.Dir, cmd.Env = dir, []string{"PATH=" + filepath.Dir(exe) + ":/usr/bin:/bin"} // as in cron
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, out)
	}
}
