package mailuser

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/emersion/go-imap/v2"
)

// Mailbox is what a session has found in the folders of its user.
type Mailbox []Folder

// Folder is what a session has found in one folder.
type Folder struct {
	User, Name string
	Validity   uint32 // UIDVALIDITY
	ModSeq     uint64 // HIGHESTMODSEQ; needs ReadOptions.WithModSeq
	Messages   []Message
}

// Message is a numbered message in a folder.
type Message struct {
	UID    imap.UID
	Number int
	IsRead bool
	Text   []byte // needs ReadOptions.WithText
}

// ReadOptions say how a folder is read. The zero value selects it for changes, and fetches only two header fields.
type ReadOptions struct {
	IsReadOnly bool
	WithText   bool // lets the server open each message
	WithModSeq bool // enables CONDSTORE
}

// ErrUnnumbered means that a message is empty, was not sent by the test, or has just been removed by another session.
var ErrUnnumbered = errors.New("the message has no number")

// ReadFolder selects a folder, and returns it. With ErrUnnumbered, it returns all other messages too.
func (s *Session) ReadFolder(name string, options ReadOptions) (Folder, error) {
	folder := Folder{User: s.user, Name: name}
	status, err := s.Select(name, &imap.SelectOptions{ReadOnly: options.IsReadOnly, CondStore: options.WithModSeq}).Wait()
	if err != nil {
		return folder, fmt.Errorf("select %s for %s: %w", name, s.user, err)
	}
	folder.Validity, folder.ModSeq = status.UIDValidity, status.HighestModSeq
	if status.NumMessages == 0 {
		return folder, nil
	}

	section := &imap.FetchItemBodySection{Peek: true}
	if !options.WithText {
		section.Specifier, section.HeaderFields = imap.PartSpecifierHeader, []string{"Subject", "Message-ID"}
	}
	items := &imap.FetchOptions{UID: true, Flags: true, BodySection: []*imap.FetchItemBodySection{section}}
	fetched, err := s.Fetch(imap.SeqSet{{Start: 1}}, items).Collect()
	if err != nil {
		return folder, fmt.Errorf("read %s for %s: %w", name, s.user, err)
	}

	for _, m := range fetched {
		text := m.FindBodySection(section)
		number, ok := FindNumber(text)
		if !ok {
			err = fmt.Errorf("UID %d in %s of %s: %w: %.2000q", m.UID, name, s.user, ErrUnnumbered, text)
			continue
		}

		message := Message{UID: m.UID, Number: number, IsRead: slices.Contains(m.Flags, imap.FlagSeen)}
		if options.WithText {
			message.Text = text
		}
		folder.Messages = append(folder.Messages, message)
	}
	return folder, err
}

// ReadMailbox reads all folders, in the order of their names. It skips a name that is only the parent of other folders.
func (s *Session) ReadMailbox(options ReadOptions) (Mailbox, error) {
	names, err := s.List("", "*", nil).Collect()
	if err != nil {
		return nil, fmt.Errorf("list folders for %s: %w", s.user, err)
	}
	slices.SortFunc(names, func(a, b *imap.ListData) int { return strings.Compare(a.Mailbox, b.Mailbox) })

	var mailbox Mailbox
	for _, name := range names {
		folder, err := s.ReadFolder(name.Mailbox, options)
		if isDeletedParent(name, err) {
			continue
		}
		if err != nil {
			return nil, err
		}
		mailbox = append(mailbox, folder)
	}
	return mailbox, nil
}

// isDeletedParent reports whether a name is listed only for its subfolders, given the error of its selection. Dovecot
// does not always mark such a name as \Noselect. If a real folder is skipped, the audit reports its messages as missing.
func isDeletedParent(name *imap.ListData, err error) bool {
	reply, isReply := errors.AsType[*imap.Error](err)
	return isReply && reply.Type == imap.StatusResponseTypeNo && slices.Contains(name.Attrs, imap.MailboxAttrHasChildren)
}

// Without returns the mailbox without one of its folders.
func (m Mailbox) Without(folder string) Mailbox {
	return slices.DeleteFunc(slices.Clone(m), func(f Folder) bool { return f.Name == folder })
}

// Locate returns the places of all messages, by their numbers.
func (m Mailbox) Locate() map[int][]Place {
	places := map[int][]Place{}
	for _, folder := range m {
		for _, message := range folder.Messages {
			places[message.Number] = append(places[message.Number], Place{Folder: folder.Name, IsRead: message.IsRead})
		}
	}
	return places
}

// numberPatterns match "Subject: any text #7", and the Message-ID of bench.RealMail.
var numberPatterns = []*regexp.Regexp{regexp.MustCompile(`(?m)^Subject: .*#(\d+)`), regexp.MustCompile(`Message-ID: <\w+\.(\d+)@`)}

// FindNumber returns the number of a message, or of the message to which it replies. It returns false if there is none.
func FindNumber(text []byte) (number int, ok bool) {
	for _, pattern := range numberPatterns {
		if match := pattern.FindSubmatch(text); match != nil {
			number, err := strconv.Atoi(string(match[1]))
			return number, err == nil
		}
	}
	return 0, false
}

// ListMaildir returns the files in the cache of a mail program, by the numbers of their messages.
func ListMaildir(dir string) map[int][]string {
	files := map[int][]string{}
	paths, _ := filepath.Glob(filepath.Join(dir, "[cn][ue][rw]", "*")) // the pattern is valid
	for _, path := range paths {
		text, _ := os.ReadFile(path) // an unreadable message is missing
		if number, ok := FindNumber(text); ok {
			files[number] = append(files[number], path)
		}
	}
	return files
}
