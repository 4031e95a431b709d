package postfix

import (
	"context"
	"maps"
	"path"
	"slices"
)

// This file looks for ways into the mailboxes that we can't redirect. Mail that
// takes one has no shadow copy, isn't resubmitted after a failover, and is
// stored even on the passive server.

// checkContentFilters rejects a content filter that delivers to Dovecot instead
// of returning the mail to Postfix.
func (s *detector) checkContentFilters(ctx context.Context) {
	filters := map[string]bool{s.all["content_filter"]: true}
	for name, value := range s.overrides {
		if path.Base(name) == "content_filter" {
			filters[value] = true
		}
	}
	delete(filters, "")

	for _, filter := range slices.Sorted(maps.Keys(filters)) {
		if s.reachesDovecot(ctx, filter) || s.all.classifyTransport(ctx, filter) == wrappedAgent {
			s.reject("content_filter = %s delivers to Dovecot itself, bypassing mailraft; "+
				"make the filter return mail to Postfix, for example with sendmail, or run it as a milter", filter)
		}
	}
}

func (s *detector) addUnknownPipe(transport string) {
	if !slices.Contains(s.UnknownPipes, transport) {
		s.UnknownPipes = append(s.UnknownPipes, transport)
	}
}
