package phrase

import (
	"os/exec"
	"testing"
)

func TestShellCommandKeepsEachWordOneArgument(t *testing.T) {
	for _, word := range []string{"db/DB1", "", "a b", "mx/[$(true)]", "a`true`b", "a';true;'b", `a\"$HOME`, "*", "~", "#a", "a\nb"} {
		command := ShellCommand("printf '<%s>'", word, "end")
		out, err := exec.Command("sh", "-c", command).Output()
		if want := "<" + word + "><end>"; string(out) != want {
			t.Errorf("%s prints %q, want %q: %v", command, out, want, err)
		}
	}
}
