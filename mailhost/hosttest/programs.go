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

// This file has the programs of a Host. They replay a recording, and postconf also edits it.

//go:embed testdata/*.txt testdata/*.diff
var recordings embed.FS

// usualAnswers are equal for all sites.
var usualAnswers = map[string]string{
	"hostname --fqdn":      "host1.example.org\n",
	"postfix status":       "",
	"doveconf -hPx listen": "*, ::\n",
	"postqueue -j":         "",

	"doveadm -f flow fetch -A uid mailbox Expunged":    "",
	"doveadm -f flow mailbox status -A messages INBOX": "",
	// A rehearsal needs a real Dovecot. It finds none in this directory, and is skipped.
	"doveconf -x base_dir libexec_dir default_internal_user default_internal_group service": "base_dir = /nowhere\n",
}

var (
	// These match the commands that need no recording.
	changingCommand = regexp.MustCompile(`^(systemctl|nft|sievec|doveadm reload|postfix stop|postqueue -f)\b`)
	silentCheck     = regexp.MustCompile(`^(systemctl (cat|show|is-enabled)|nft --check|haproxy -c|bash|ss) `)

	configOption = regexp.MustCompile(` -c \S*/etc/dovecot/\S+`)
	exitStatus   = regexp.MustCompile(`exit status (\d+)\n$`)
	hunkHeader   = regexp.MustCompile(`^@@ -(\d+)(,0)?`)
)

// readRecording returns the output of each command at a site.
func readRecording(t *testing.T, site string) map[string]string {
	text, err := recordings.ReadFile("testdata/" + site + ".txt")
	if patch, missing := recordings.ReadFile("testdata/" + site + ".diff"); missing == nil {
		text, err = recordings.ReadFile("testdata/" + BaseSite + ".txt")
		text = []byte(applyPatch(string(text), string(patch)))
	}
	if err != nil {
		t.Fatal(err)
	}

	answers := maps.Clone(usualAnswers)
	for _, f := range txtar.Parse(text).Files {
		answers[f.Name] = string(f.Data)
	}
	return answers
}

// applyPatch applies the hunks of "diff -U0".
func applyPatch(text, patch string) string {
	lines := slices.Insert(strings.SplitAfter(text, "\n"), 0, "") // diff counts from 1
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

func (h *Host) run(cmd *exec.Cmd) error {
	out, code := h.answer(cmd.Args), "0"
	if match := exitStatus.FindStringSubmatch(out); match != nil {
		out, code = strings.TrimSuffix(out, match[0]), match[1]
	}
	if cmd.Stdout != nil {
		_, _ = io.WriteString(cmd.Stdout, out) // it is a buffer
	}

	if cmd.ProcessState = exitWith(code); !cmd.ProcessState.Success() {
		return &exec.ExitError{ProcessState: cmd.ProcessState}
	}
	return nil
}

var exitStates = map[string]*os.ProcessState{}

// exitWith returns the state of a process that has ended with a code. Only a real process can create one.
func exitWith(code string) *os.ProcessState {
	if exitStates[code] == nil {
		cmd := exec.Command("/bin/sh", "-c", "exit "+code)
		_ = cmd.Run() // the state has the failure
		exitStates[code] = cmd.ProcessState
	}
	return exitStates[code]
}

func (h *Host) answer(words []string) string {
	command := configOption.ReplaceAllString(strings.Join(words, " "), "")
	out, isRecorded := h.Answers[command]
	switch {
	case isRecorded || silentCheck.MatchString(command):
	case changingCommand.MatchString(command):
		h.Changes = append(h.Changes, command)
	case words[0] == "postconf":
		for _, arg := range words[2:] {
			out += h.Postconf(words[1], arg)
		}
		if words[1] == "-e" {
			h.Answers["postconf -x"] = h.expand(h.Answers["postconf -x"])
		}
	default:
		h.t.Errorf("no recorded output for %q; add it to mailhost/hosttest/testdata/questions.sh and run record.sh", command)
	}
	return out
}

// Postconf imitates postconf(1) with a flag and one argument.
func (h *Host) Postconf(flag, arg string) string {
	name, value, isAssignment := strings.Cut(arg, "=")
	parameter, service := name+" =", strings.Replace(name, "/", " ", 1)+" "

	switch {
	case flag == "-xh" || flag == "-hx":
		return strings.TrimPrefix(h.findLine("postconf -x", parameter), parameter+" ")
	case flag == "-e":
		h.replaceLine("postconf -n", parameter, parameter+" "+value+"\n")
		h.replaceLine("postconf -x", parameter, parameter+" "+value+"\n")
	case flag == "-X":
		h.replaceLine("postconf -n", parameter, "")
		h.replaceLine("postconf -x", parameter, parameter+"\n") // the default was not recorded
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

// expand replaces the references to parameters of Postfix in a text.
func (h *Host) expand(text string) string {
	return os.Expand(text, func(name string) string { return h.expand(strings.TrimSpace(h.Postconf("-xh", name))) })
}

// findLine returns the line of a command's output that has a prefix, or "".
func (h *Host) findLine(command, prefix string) string {
	for line := range strings.Lines(h.Answers[command]) {
		if strings.HasPrefix(line, prefix) {
			return line
		}
	}
	return ""
}

// replaceLine replaces the line that findLine finds, or else adds a line.
func (h *Host) replaceLine(command, prefix, line string) {
	if old := h.findLine(command, prefix); old != "" {
		h.Answers[command] = strings.Replace("\n"+h.Answers[command], "\n"+old, "\n"+line, 1)[1:]
	} else {
		h.Answers[command] += line
	}
}
