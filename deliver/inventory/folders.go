package inventory

import (
	"encoding/base64"
	"encoding/binary"
	"regexp"
	"slices"
	"strings"
	"unicode/utf16"

	"github.com/emersion/go-imap/v2"
	"github.com/emersion/go-imap/v2/imapclient"
)

// This file chooses the IMAP folders that are searched to find out whether a user already has a
// message. A message that is found is not delivered again, so only the user's own folders may count.
// A shared folder can have the message for another reason: it was sent to both the user and the team.

// listOwnFolders returns the folders that store the user's own mail. In doubt, it leaves a folder out.
func listOwnFolders(c *imapclient.Client) (folders []string, err error) {
	namespaces, err := c.Namespace().Wait()
	if err != nil {
		return nil, err
	}
	all, err := c.List("", "*", nil).Collect()
	if err != nil {
		return nil, err
	}

	// Dovecot can hide a namespace, and still list its folders. The only sign is that its root is no folder.
	own, others := splitNamespaces(namespaces)
	for _, f := range all {
		if isTopLevel(own, f) && slices.Contains(f.Attrs, imap.MailboxAttrNoSelect) {
			others = append(others, imap.NamespaceDescriptor{Prefix: f.Mailbox + string(f.Delim), Delim: f.Delim})
		}
	}

	for _, f := range all {
		// A folder with the attribute \All shows the messages of other folders, which may be shared ones.
		isStore := !slices.Contains(f.Attrs, imap.MailboxAttrNoSelect) && !slices.Contains(f.Attrs, imap.MailboxAttrAll)
		isOwn := f.Mailbox == "INBOX" || matchPrefix(own, f.Mailbox) > matchPrefix(others, f.Mailbox) // the longest prefix decides
		if isStore && isOwn {
			folders = append(folders, f.Mailbox)
		}
	}
	return folders, nil
}

// splitNamespaces separates the namespace with INBOX from all others (RFC 2342), and decodes their prefixes. A further
// personal namespace is among the others, because it may have virtual folders, which can show shared mail.
func splitNamespaces(n *imap.NamespaceData) (own, others []imap.NamespaceDescriptor) {
	for i, d := range slices.Concat(n.Personal, n.Other, n.Shared) {
		d.Prefix = decodeName(d.Prefix)
		holdsInbox := len(n.Personal) == 1 || d.Prefix == "" || d.Prefix == "INBOX"+string(d.Delim)
		if i < len(n.Personal) && holdsInbox {
			own = append(own, d)
		} else {
			others = append(others, d)
		}
	}
	return own, others
}

// isTopLevel reports whether a name is in one of some namespaces, and has no parent there.
func isTopLevel(namespaces []imap.NamespaceDescriptor, f *imap.ListData) bool {
	prefixLength := matchPrefix(namespaces, f.Mailbox)
	if prefixLength == noMatch || prefixLength > len(f.Mailbox) {
		return false
	}
	return !strings.ContainsRune(f.Mailbox[prefixLength:], f.Delim)
}

// noMatch is less than the length of any prefix.
const noMatch = -1

// matchPrefix returns the length of the longest prefix of namespaces that contain a folder, or noMatch.
func matchPrefix(namespaces []imap.NamespaceDescriptor, folder string) int {
	longest := noMatch
	for _, n := range namespaces {
		// The root of a namespace can be a folder itself, whose name lacks the delimiter.
		if strings.HasPrefix(folder+string(n.Delim), n.Prefix) {
			longest = max(longest, len(n.Prefix))
		}
	}
	return longest
}

var encodedText = regexp.MustCompile(`&[A-Za-z0-9+,]*-`)

// decodeName decodes modified UTF-7 (RFC 3501 §5.1.3). The library does this for folders, but not for namespaces.
func decodeName(name string) string {
	return encodedText.ReplaceAllStringFunc(name, func(text string) string {
		if text == "&-" {
			return "&"
		}
		data, _ := base64.RawStdEncoding.DecodeString(strings.ReplaceAll(strings.Trim(text, "&-"), ",", "/"))
		units := make([]uint16, len(data)/2)
		_, _ = binary.Decode(data, binary.BigEndian, units) // data is long enough
		return string(utf16.Decode(units))
	})
}
