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

// listPersonalFolders returns the folders that belong to the user.
func listPersonalFolders(c *imapclient.Client) (folders []string, err error) {
	namespaces, err := c.Namespace().Wait()
	if err != nil {
		return nil, err
	}
	all, err := c.List("", "*", nil).Collect()
	for _, f := range all {
		// A folder with the attribute \All shows the messages of other folders, which may be shared ones.
		isStore := !slices.Contains(f.Attrs, imap.MailboxAttrNoSelect) && !slices.Contains(f.Attrs, imap.MailboxAttrAll)
		if isStore && isPersonal(namespaces, f.Mailbox) {
			folders = append(folders, f.Mailbox)
		}
	}
	return folders, err
}

// isPersonal reports whether a folder is in a personal namespace (RFC 2342). The longest prefix decides.
func isPersonal(n *imap.NamespaceData, folder string) bool {
	return folder == "INBOX" || matchPrefix(n.Personal, folder) > matchPrefix(slices.Concat(n.Other, n.Shared), folder)
}

// noMatch is less than the length of any prefix.
const noMatch = -1

// matchPrefix returns the length of the longest prefix of namespaces that contain a folder, or noMatch.
func matchPrefix(namespaces []imap.NamespaceDescriptor, folder string) int {
	longest := noMatch
	for _, n := range namespaces {
		// The root of a namespace can be a folder itself, whose name lacks the delimiter.
		if prefix := decodeName(n.Prefix); strings.HasPrefix(folder+string(n.Delim), prefix) {
			longest = max(longest, len(prefix))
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
