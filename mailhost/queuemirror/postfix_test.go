package queuemirror

import (
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// This file models Postfix, changing files in the same order as the real one. A
// queue file has one line per recipient, starting with P (pending) or D (done).

type postfix struct {
	t         *testing.T
	dir       string
	delivered map[string]int // by recipient, shared by both servers
}

func (p *postfix) must(err error) {
	p.t.Helper()
	if err != nil {
		p.t.Fatal(err)
	}
}

func (p *postfix) install() {
	for _, dir := range append([]string{"defer", "deferred/A"}, append(queues, logDirs...)...) {
		p.must(os.MkdirAll(filepath.Join(p.dir, dir), 0o700))
	}
}

func (p *postfix) locate(queue, name string) string {
	if queue == "deferred" {
		queue += "/A"
	}
	return filepath.Join(p.dir, queue, name)
}

// accept creates a queue file and returns its path.
func (p *postfix) accept(queue string, recipients ...string) string {
	temporary := p.locate(queue, "123.456")
	p.must(os.WriteFile(temporary, []byte("P "+strings.Join(recipients, "\nP ")+"\n"), modeReady))
	info, err := os.Stat(temporary)
	p.must(err)

	file := p.locate(queue, fmt.Sprintf("%05X%X", rand.IntN(1e6), info.Sys().(*syscall.Stat_t).Ino))
	p.must(os.Rename(temporary, file))
	return file
}

func (p *postfix) move(file, queue string) string {
	to := p.locate(queue, filepath.Base(file))
	p.must(os.Rename(file, to))
	return to
}

func (p *postfix) list(queues ...string) (files []string) {
	for _, queue := range queues {
		p.must(filepath.WalkDir(filepath.Join(p.dir, queue), func(file string, entry fs.DirEntry, err error) error {
			if err == nil && entry.Type().IsRegular() {
				files = append(files, file)
			}
			return err
		}))
	}
	return files
}

func listPending(content []byte) (recipients []string) {
	for line := range strings.Lines(string(content)) {
		if recipient, isPending := strings.CutPrefix(strings.TrimSpace(line), "P "); isPending {
			recipients = append(recipients, recipient)
		}
	}
	return recipients
}

func (p *postfix) readPending(file string) []string {
	content, err := os.ReadFile(file)
	p.must(err)
	return listPending(content)
}

func (p *postfix) markDone(file, recipient string) {
	content, err := os.ReadFile(file)
	p.must(err)
	f, err := os.OpenFile(file, os.O_WRONLY, 0)
	p.must(err)
	defer f.Close()
	_, err = f.WriteAt([]byte("D"), int64(strings.Index(string(content), "P "+recipient+"\n")))
	p.must(err)
}

// attempt processes the first pending recipient in a file. A "filter:" or
// "pipe:" prefix reinjects the message as a content filter would, and "reject:"
// bounces it. Delivering the bounce counts as delivery to that recipient.
func (p *postfix) attempt(file string) {
	recipient := p.readPending(file)[0]
	switch way, rest, _ := strings.Cut(recipient, ":"); way {
	case "filter":
		p.accept(incoming, rest)
	case "pipe":
		p.accept(maildrop, rest)
	case "reject":
		log, _ := os.ReadFile(p.locate("bounce", filepath.Base(file)))
		p.must(os.WriteFile(p.locate("bounce", filepath.Base(file)), append(log, "P "+rest+"\n"...), 0o600))
	default:
		p.delivered[recipient]++
	}
	p.markDone(file, recipient)
}

// advance performs the next step for a file in the active queue.
func (p *postfix) advance(file string) {
	log := p.locate("bounce", filepath.Base(file))
	owed, _ := os.ReadFile(log)
	switch {
	case len(p.readPending(file)) > 0:
		p.attempt(file)
	case len(owed) > 0:
		p.accept(incoming, listPending(owed)...)
		p.must(os.Remove(log))
	default:
		p.must(os.Remove(file))
	}
}

func (p *postfix) pickUp() {
	for _, file := range p.list(maildrop) {
		p.accept(incoming, p.readPending(file)...)
		p.must(os.Remove(file))
	}
}

// flush delivers all mail that is not held.
func (p *postfix) flush() {
	for p.pickUp(); ; p.pickUp() {
		files := p.list(incoming, "active", "deferred")
		if len(files) == 0 {
			return
		}
		p.advance(files[0])
	}
}
