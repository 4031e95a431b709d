package hosttest

import (
	"embed"
	"io"
	"maps"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/txtar"
)

// This file fakes the programs on a Host by replaying recorded output. The fake
// postconf also updates the recording, so that later queries see its changes.

//go:embed testdata/*.txt testdata/*.diff
var recordings embed.FS

// commonOutputs is the command output shared by all sites.
var commonOutputs = map[string]string{
	"hostname --fqdn":      "host1.example.org\n",
	"postfix status":       "",
	"doveconf -hPx listen": "*, ::\n",
	"postqueue -j":         "",

	"doveadm -f flow fetch -A uid mailbox Expunged":    "",
	"doveadm -f flow mailbox status -A messages INBOX": "",
	// The self-test (package selftest) needs a real Dovecot. With a nonexistent
	// base_dir, it concludes that Dovecot isn't running and skips itself.
	"doveconf -x base_dir libexec_dir default_internal_user default_internal_group service": "base_dir = /nowhere\n",
}

var (
	// These match commands that succeed without output if they have no
	// recording. Those that match mutatingCommand are also logged in
	// Host.Changes, unless they match silentCheck too, as "systemctl show"
	// does.
	mutatingCommand = regexp.MustCompile(`^(systemctl|nft|sievec|doveadm reload|postfix stop|postqueue -f)\b`)
	silentCheck     = regexp.MustCompile(`^(systemctl (cat|show|is-enabled)|nft --check|haproxy -c|bash|ss) `)

	// configOption matches Dovecot's "-c FILE" option, which is ignored when
	// looking up a command's recording.
	configOption = regexp.MustCompile(` -c \S*/etc/dovecot/\S+`)
	// exitStatus matches the last line recorded for a command that failed.
	exitStatus = regexp.MustCompile(`exit status (\d+)\n$`)
	// hunkHeader captures the line number in "@@ -12,3 +12 @@". It also
	// captures a count of ",0", which means that the hunk only inserts text
	// after that line.
	hunkHeader = regexp.MustCompile(`^@@ -(\d+)(,0)?`)
)

// readRecording returns the output of each command on site. A recording is a
// txtar archive with one file per command line. It's stored either in full
// (SITE.txt) or as a patch against BaseSite (SITE.diff).
func readRecording(t *testing.T, site string) map[string]string {
	text, err := recordings.ReadFile("testdata/" + site + ".txt")
	if patch, patchErr := recordings.ReadFile("testdata/" + site + ".diff"); patchErr == nil {
		text, err = recordings.ReadFile("testdata/" + BaseSite + ".txt")
		text = []byte(applyPatch(string(text), string(patch)))
	}
	if err != nil {
		t.Fatal(err)
	}

	outputs := maps.Clone(commonOutputs)
	for _, f := range txtar.Parse(text).Files {
		outputs[f.Name] = string(f.Data)
	}
	return outputs
}

// applyPatch applies a patch in "diff -U0" format to text. To keep the original
// line numbers valid throughout, it blanks removed lines and appends added ones
// to the preceding line.
func applyPatch(text, patch string) string {
	lines := slices.Insert(strings.SplitAfter(text, "\n"), 0, "") // line numbers start at 1; lines[0] collects text inserted at the top
	var next int
	for line := range strings.Lines(patch) {
		switch line[0] {
		case '@':
			header := hunkHeader.FindStringSubmatch(line)
			next, _ = strconv.Atoi(header[1])
			if onlyAdds := header[2] != ""; onlyAdds {
				next++
			}
		case '-':
			lines[next] = ""
			next++
		case '+':
			lines[next-1] += line[1:]
		}
	}
	return strings.Join(lines, "")
}

// run stands in for system.Run. It writes the command's recorded output to
// cmd.Stdout and returns an error if the recorded exit status isn't zero.
func (h *Host) run(cmd *exec.Cmd) error {
	out, code := h.replay(cmd.Args), "0"
	if match := exitStatus.FindStringSubmatch(out); match != nil {
		out, code = strings.TrimSuffix(out, match[0]), match[1]
	}
	if cmd.Stdout != nil {
		_, _ = io.WriteString(cmd.Stdout, out) // always a buffer, so it can't fail
	}

	if cmd.ProcessState = exitWith(code); !cmd.ProcessState.Success() {
		return &exec.ExitError{ProcessState: cmd.ProcessState}
	}
	return nil
}

var exitStates = map[string]*os.ProcessState{}

// exitWith returns a ProcessState with the given exit code. The only way to get
// one is to run a real process, so the results are cached.
func exitWith(code string) *os.ProcessState {
	if exitStates[code] == nil {
		cmd := exec.Command("/bin/sh", "-c", "exit "+code)
		_ = cmd.Run() // only ProcessState matters
		exitStates[code] = cmd.ProcessState
	}
	return exitStates[code]
}

// replay returns a command's recorded output. If there is no recording, it logs
// the command in Changes or simulates postconf, as appropriate. An unknown
// command fails the test.
func (h *Host) replay(words []string) string {
	command := configOption.ReplaceAllString(strings.Join(words, " "), "")
	out, isRecorded := h.Outputs[command]
	switch {
	case isRecorded || silentCheck.MatchString(command):
	case mutatingCommand.MatchString(command):
		h.Changes = append(h.Changes, command)
	case words[0] == "postconf":
		for _, arg := range words[2:] {
			out += h.Postconf(words[1], arg)
		}
		// The new values may refer to other parameters, which "postconf -x"
		// would expand.
		if words[1] == "-e" {
			h.Outputs["postconf -x"] = h.expand(h.Outputs["postconf -x"])
		}
	default:
		h.t.Errorf("no recorded output for %q; add it to mailhost/hosttest/testdata/questions.sh and run record.sh", command)
	}
	return out
}

// Postconf simulates running postconf(1) with one flag and one argument, and
// returns its output. An unsupported flag fails the test.
//
// It reads and edits three entries in h.Outputs: "postconf -n" (the parameters
// set in main.cf), "postconf -x" (all parameters, expanded) and "postconf -M"
// (master.cf).
func (h *Host) Postconf(flag, arg string) string {
	name, value, isAssignment := strings.Cut(arg, "=")
	// These are the prefixes of arg's line in main.cf ("myhostname =") and
	// master.cf ("smtp inet " for smtp/inet).
	parameter, service := name+" =", strings.Replace(name, "/", " ", 1)+" "

	switch {
	case flag == "-xh" || flag == "-hx":
		rest := strings.TrimPrefix(h.findLine("postconf -x", parameter), parameter)
		return strings.TrimPrefix(rest, " ") // there's no space if the value is empty
	case flag == "-e":
		h.replaceLine("postconf -n", parameter, parameter+" "+value+"\n")
		h.replaceLine("postconf -x", parameter, parameter+" "+value+"\n")
	case flag == "-X":
		h.replaceLine("postconf -n", parameter, "")
		h.replaceLine("postconf -x", parameter, parameter+"\n") // we don't know the default
	case flag == "-M" && isAssignment:
		h.replaceLine("postconf -M", service, value+"\n")
	case flag == "-M":
		return h.findLine("postconf -M", service)
	case flag == "-MX":
		h.replaceLine("postconf -M", service, "")
	default:
		h.t.Errorf("fake postconf does not support %s", flag)
	}
	return ""
}

// expand recursively expands references to Postfix parameters in text.
func (h *Host) expand(text string) string {
	return os.Expand(text, func(name string) string { return h.expand(strings.TrimSpace(h.Postconf("-xh", name))) })
}

// findLine returns the first line of command's output that starts with prefix, or "".
func (h *Host) findLine(command, prefix string) string {
	for line := range strings.Lines(h.Outputs[command]) {
		if strings.HasPrefix(line, prefix) {
			return line
		}
	}
	return ""
}

// replaceLine replaces the first line of command's output that starts with
// prefix. If there isn't one, it appends line.
func (h *Host) replaceLine(command, prefix, line string) {
	if old := h.findLine(command, prefix); old != "" {
		// The extra newline makes old match only at the start of a line.
		h.Outputs[command] = strings.Replace("\n"+h.Outputs[command], "\n"+old, "\n"+line, 1)[1:]
	} else {
		h.Outputs[command] += line
	}
}
