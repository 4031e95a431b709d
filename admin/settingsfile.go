package admin

import (
	"context"
	"fmt"
	"slices"

	"mailraft/admin/api"
	planner "mailraft/admin/directory"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
)

// ApplySettingsFile atomically imports the differences between previous, the
// file that was last applied, and content (see package member/settingsfile).
// reason is recorded with the events.
//
// If a guard or the state machine rejects the change, nothing is changed and
// the error is an *api.Problem. Its Outdated field is set if previous is no
// longer the last version, or if an object changed during the call.
func (s *Server) ApplySettingsFile(ctx context.Context, previous tables.SettingsFile, content []byte, reason string) error {
	next, err := api.ParseDocument(content)
	if err != nil {
		return err
	}
	var old api.Document
	if previous.Revision > 0 {
		if old, err = api.ParseAppliedDocument(previous.Content); err != nil {
			return fmt.Errorf("read the previous settings file: %w", err)
		}
	}

	p, err := s.planSettingsFile(ctx, old, next, reason)
	if err == nil {
		err = p.CheckNames()
	}
	if err != nil {
		return err
	}
	apply := command.SettingsFile{IfRevision: previous.Revision, Content: content}
	for _, st := range p.Steps {
		body, err := tables.Enc.Marshal(st.Body)
		if err != nil {
			return fmt.Errorf("encode settings: %w", err)
		}
		apply.Steps = append(apply.Steps, command.Step{Kind: st.Kind, Body: body})
	}

	const shortDigest = 12 // hexadecimal digits
	digest := tables.SettingsFile{Content: content}.Digest()
	items := slices.Insert(p.Items, 0, newItem(ops.SettingsFile, digest[:shortDigest], ops.Apply))
	req := &api.ChangeRequest{By: string(ops.SettingsFile), Reason: reason}
	result, err := s.proposeFor(ctx, req, command.KindSettingsFile, apply, items)
	if err != nil {
		return err
	}

	s.logChanges(req, result.Index, items...)
	for _, warning := range p.Warnings {
		s.Logger.Warn("settings file applied with a warning", "warning", warning)
	}
	return nil
}

// planSettingsFile plans the change from old to next. Nobody can force the
// file, so its options let routine changes to next hops through.
func (s *Server) planSettingsFile(ctx context.Context, old, next api.Document, reason string) (planner.Result, error) {
	v := s.State.View()
	defer v.Close()

	return planner.Plan(s.plannerInput(ctx, v), planner.ChangedSettings(v, old, next), planner.Options{
		Remove:              planner.FindUndeclared(v, old, next),
		Reason:              reason,
		Declared:            next.Domains,
		AllowNextHopChanges: true,
		KeepNeededNextHops:  true,
	})
}
