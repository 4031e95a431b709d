package recovery

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/member/datadir"

	"github.com/hashicorp/go-hclog"
)

// Salvage rescues mail that exists only in a data directory that is out of use, for example because the
// boundary was recovered without this member. It sends the undelivered messages to the boundary, if the boundary
// has never received them, and each content that the boundary lacks. The directory is only read. The boundary
// decides which messages are accepted, and accepts each message once. So a salvage can be interrupted and repeated.
type Salvage struct {
	archive  *datadir.Archive
	boundary tables.Boundary
	end      tables.Applied
	terms    []tables.Term
	messages []*tables.Message // the undelivered ones, the oldest first
}

// SalvagedMessage describes a message in the directory.
type SalvagedMessage struct {
	ID         mail.ID   `json:"id"` // in the data directory
	Accepted   mail.Time `json:"accepted"`
	Sender     string    `json:"sender"`
	Recipients []string  `json:"recipients"` // pending ones
	Size       int64     `json:"size"`
	Missing    bool      `json:"missing"`           // its content is not in the data directory
	NewID      mail.ID   `json:"new_id,omitzero"`   // its new queue ID, when it was sent
	Refused    string    `json:"refused,omitempty"` // why the boundary did not accept it

	// ContentOnly means that the boundary knows the message, and lacks only its content.
	ContentOnly bool `json:"content_only,omitempty"`

	stranded api.StrandedMessage
	row      *tables.Message
}

// OpenSalvage opens the data directory of a member that is not running.
func OpenSalvage(dir string, log hclog.Logger) (*Salvage, error) {
	a, err := datadir.OpenArchive(dir, log)
	if errors.Is(err, fs.ErrPermission) {
		return nil, fmt.Errorf("%w; run the command as the owner of %s, or as root", err, dir)
	}
	if err != nil {
		return nil, err
	}
	sv := &Salvage{archive: a, end: a.State.Applied()}
	sv.boundary, _ = a.State.Boundary()
	sv.terms = slices.Collect(a.State.Terms())
	for m := range a.State.AllActive() {
		if isUndelivered(m) {
			sv.messages = append(sv.messages, m)
		}
	}
	slices.SortFunc(sv.messages, func(a, b *tables.Message) int { return a.ID.Compare(b.ID) })
	return sv, nil
}

// Close closes the directory.
func (sv *Salvage) Close() { sv.archive.Close() }

// Damage returns why the list of undelivered messages may be incomplete, or nil. The boundary takes the messages
// that Find does not list for finished, and then refuses them from other directories too.
func (sv *Salvage) Damage() error { return sv.archive.Damage }

// End returns index, term and time of the last log entry in the directory.
func (sv *Salvage) End() (index, term uint64, at mail.Time) {
	return sv.end.Index, sv.end.Term, sv.end.Time
}

// isUndelivered reports whether a message must be sent. A message to large groups is expanded into several pieces.
// If that was not complete, the whole message is sent, and its pieces are not.
func isUndelivered(m *tables.Message) bool {
	switch m.Status {
	case tables.StatusPiece:
		return false
	case tables.StatusExpanding:
		// Abort is an operator's order to bounce or delete the message. Only a deleted one is left out.
		return m.Abort == nil || m.Abort.Bounce
	}
	return len(pendingRecipients(m)) > 0
}

// pendingRecipients returns the positions of the pending recipients. It returns none if the
// groups of the message are not expanded, because nothing was delivered then.
func pendingRecipients(m *tables.Message) (list []int) {
	for i := range m.Recipients {
		if m.Recipients[i].State == tables.Pending && m.Status != tables.StatusExpanding {
			list = append(list, i)
		}
	}
	return list
}

// All returns all undelivered messages, the oldest first. The boundary may have received some.
func (sv *Salvage) All() (list []SalvagedMessage) {
	for _, m := range sv.messages {
		stranded := tables.Stranded{ID: m.ID, Recipients: pendingRecipients(m)}
		list = append(list, sv.describe(m, api.StrandedMessage{Stranded: stranded}))
	}
	return list
}

// Find returns the messages that the boundary of a running member has never received or whose content
// it lacks, and the name of this boundary. Unless it is a dry run, they can be sent afterwards.
func (sv *Salvage) Find(ctx context.Context, c *api.Client, o api.Order) (name string, list []SalvagedMessage, err error) {
	order := api.SalvageOrder{
		Order:    o,
		Boundary: sv.boundary.Boundary,
		Terms:    sv.terms,
		End:      sv.end.Index,
	}

	for _, m := range sv.messages {
		e := api.StrandedEntry{
			Stranded: tables.Stranded{ID: m.ID, Recipients: pendingRecipients(m)},
			Root:     m.ID.Index(),
		}
		// A piece, a notice or a repeated delivery was made from another message. Root is the oldest of their log
		// indexes.
		for _, source := range []mail.ID{m.Parent, m.Origin} {
			if !source.IsZero() {
				e.Root = min(e.Root, source.Index())
			}
		}
		order.Messages = append(order.Messages, e)
	}

	var reply api.Salvage
	if err := c.Post(ctx, "/v1/salvage", nil, order, &reply); err != nil {
		return "", nil, err
	}

	for _, s := range reply.Messages {
		m, _ := sv.archive.State.Message(s.ID) // the boundary replies only with messages of the order
		list = append(list, sv.describe(m, s))
	}
	return reply.Name, append(list, sv.findContents(reply.Absent)...), nil
}

// findContents returns the messages whose absent content is in the directory, the oldest first.
func (sv *Salvage) findContents(absent map[mail.ID]mail.ContentID) (list []SalvagedMessage) {
	if sv.archive.Content == nil {
		return nil
	}
	for _, id := range slices.SortedFunc(maps.Keys(absent), mail.ID.Compare) {
		c, isHere := sv.archive.Content.Stat(absent[id])
		if !isHere {
			continue
		}
		m, ok := sv.archive.State.Message(id)
		if !ok || m.Content.ID != absent[id] { // content arrives before the log entry, and outlasts the message
			m = &tables.Message{ID: id, Content: c}
		}
		found := sv.describe(m, api.StrandedMessage{})
		found.ContentOnly = true
		list = append(list, found)
	}
	return list
}

func (sv *Salvage) describe(m *tables.Message, s api.StrandedMessage) SalvagedMessage {
	missing := sv.archive.Content == nil
	if !missing {
		_, ok := sv.archive.Content.Stat(m.Content.ID)
		missing = !ok
	}
	return SalvagedMessage{
		ID:         m.ID,
		Accepted:   m.Accepted,
		Sender:     m.Envelope.ReversePath,
		Recipients: newEnvelope(m, s.Recipients).Recipients,
		Size:       m.Content.Size,
		Missing:    missing,
		stranded:   s,
		row:        m,
	}
}

// newEnvelope returns the envelope for the recipients at the given positions. Their addresses are
// those that the old boundary has found, so that the members of a group who have received the
// message do not get it again.
func newEnvelope(m *tables.Message, recipients []int) mail.Envelope {
	e := m.Envelope
	e.Relay = true // the old boundary has allowed it
	if len(recipients) == 0 {
		return e
	}
	e.Recipients, e.DSNParams = nil, nil
	for _, i := range recipients {
		r := &m.Recipients[i]
		e.Recipients = append(e.Recipients, r.Address)
		e.DSNParams = append(e.DSNParams, m.Asked(r))
	}
	return e
}

// Send sends a message, or only its content, to a running member. If the content is damaged, or if the boundary
// refuses the message for good, Refused is set. After an error, the command can be repeated.
func (sv *Salvage) Send(ctx context.Context, c *api.Client, m *SalvagedMessage) error {
	old := m.row
	if err := sv.archive.Content.Verify(old.Content.ID); err != nil {
		m.Refused = err.Error()
		return nil
	}

	r, err := sv.archive.Content.Open(old.Content.ID)
	if err != nil {
		return fmt.Errorf("read content of %s: %w", m.ID, err)
	}
	defer r.Close()
	if m.ContentOnly {
		return m.upload(ctx, c, api.PathSupplied+m.ID.String(), r)
	}

	s := mail.Submission{
		Content:  old.Content,
		Envelope: newEnvelope(old, m.stranded.Recipients),
		Trace:    old.Trace,
		Fields:   old.Fields,
		Overlay:  old.Overlay,
	}
	if old.Suspension != nil { // it stays suspended
		s.Quarantine = cmp.Or(old.Suspension.Text, "suspended in the old data directory")
	}

	accept := command.Accept{Submission: s, Salvages: &command.StrandedID{Term: m.stranded.Term, ID: m.ID}}
	head, err := tables.Enc.Marshal(accept)
	if err != nil {
		return fmt.Errorf("encode %s: %w", m.ID, err)
	}
	return m.upload(ctx, c, api.PathSalvaged, io.MultiReader(bytes.NewReader(head), r))
}

// upload sends a request, and records the reply in m.
func (m *SalvagedMessage) upload(ctx context.Context, c *api.Client, path string, body io.Reader) error {
	var reply api.Salvaged
	err := c.Upload(ctx, path, body, &reply)
	if problem, ok := errors.AsType[*api.Problem](err); ok && problem.Code/100 == 5 {
		m.Refused = problem.Text
		return nil
	}
	m.NewID = reply.ID
	return err
}
