//go:build e2e

package hosts

import (
	"bufio"
	_ "embed"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"
)

var (
	//go:embed testdata/thunderbird/user.js
	thunderbirdPrefs string
	//go:embed testdata/thunderbird/actions.js
	thunderbirdActions string
)

// thunderbird is a headless Thunderbird with Anna's account, controlled through
// Mozilla's Marionette protocol.
type thunderbird struct {
	t       *testing.T
	cmd     *exec.Cmd
	conn    net.Conn
	replies *bufio.Reader
}

func startThunderbird(t *testing.T, server string) *thunderbird {
	profile := t.TempDir()
	if err := os.WriteFile(profile+"/user.js", []byte(strings.ReplaceAll(thunderbirdPrefs, "SERVER", server)), 0o600); err != nil {
		t.Fatal(err)
	}

	tb := &thunderbird{t: t, cmd: exec.Command("thunderbird", "--headless", "--marionette", "--no-remote", "--profile", profile)}
	tb.cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + profile, "MOZ_REMOTE_ALLOW_SYSTEM_ACCESS=1"}
	tb.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := tb.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(tb.stop)

	retry(t, func() error {
		port, err := os.ReadFile(profile + "/MarionetteActivePort")
		if err == nil {
			tb.conn, err = net.Dial("tcp", "127.0.0.1:"+strings.TrimSpace(string(port)))
		}
		return err
	})
	t.Cleanup(func() { tb.conn.Close() })
	tb.replies = bufio.NewReader(tb.conn)
	tb.receive(new(any)) // the greeting

	tb.call("WebDriver:NewSession", map[string]any{
		"acceptInsecureCerts": true, "unhandledPromptBehavior": "ignore", "timeouts": map[string]any{"script": retryTimeout.Milliseconds()},
	})
	tb.call("Marionette:SetContext", map[string]any{"value": "chrome"})
	tb.run(fmt.Sprintf("await setUp(%q)", server))
	return tb
}

func (tb *thunderbird) stop() {
	if tb.cmd.ProcessState == nil {
		_ = syscall.Kill(-tb.cmd.Process.Pid, syscall.SIGKILL)
		_ = tb.cmd.Wait()
	}
}

// expect checks for mail until Thunderbird shows the given folders and messages.
// See describeMailbox in actions.js for the format.
func (tb *thunderbird) expect(want string) {
	tb.t.Helper()
	retry(tb.t, func() error {
		if got := tb.run("return describeMailbox()"); got != want {
			return fmt.Errorf("the client shows %q, want %q", got, want)
		}
		return nil
	})
	tb.t.Logf("Thunderbird shows %s", want)
}

// run executes the body of an async function that can use actions.js, and
// returns its result.
func (tb *thunderbird) run(body string) string {
	tb.t.Helper()

	// Marionette passes a callback for the result. An exception becomes an object,
	// which call rejects.
	script := thunderbirdActions + "(async () => {" + body + "})().catch(e => ({error: `${e} ${e.stack}`})).then(arguments[0]);"
	return tb.call("WebDriver:ExecuteAsyncScript", map[string]any{"script": script, "sandbox": "system", "newSandbox": false})
}

func (tb *thunderbird) call(command string, params map[string]any) string {
	tb.t.Helper()
	req, _ := json.Marshal([]any{0, 1, command, params}) // type, ID, command, parameters
	fmt.Fprintf(tb.conn, "%d:%s", len(req), req)

	var resp [4]json.RawMessage // type, ID, error, result
	var result struct{ Value string }
	tb.receive(&resp)
	if string(resp[2]) != "null" || json.Unmarshal(resp[3], &result) != nil {
		tb.t.Fatalf("%s: %s", command, resp)
	}
	return result.Value
}

// receive decodes the next length-prefixed JSON message.
func (tb *thunderbird) receive(into any) {
	tb.t.Helper()
	_ = tb.conn.SetReadDeadline(time.Now().Add(retryTimeout))

	var size int64
	_, err := fmt.Fscanf(tb.replies, "%d:", &size)
	if err == nil {
		err = json.NewDecoder(io.LimitReader(tb.replies, size)).Decode(into)
	}
	if err != nil {
		tb.t.Fatalf("read from Thunderbird: %v", err)
	}
}
