package pair

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"time"

	"mailraft/internal/await"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
)

// "doveadm sync" cannot fill the holes of a damaged mailbox, because a folder never gives out a UID below its UIDNext. So
// the passive mailbox is put aside as a whole, and the next push copies everything. What was put aside stays for keepTime.
//
// If the passive mailbox has mail that the active one lacks, an administrator must first ask for its recovery. That
// changes the mailbox that the user sees, and only a person can know that this is right.

// errRefillPending means that a damaged mailbox waits until the boundary has got a report about the damage.
var errRefillPending = errors.New("the passive mailbox is damaged, and will be filled again")

// markDamage records that the passive server lacks old mail.
func (a *account) markDamage(d Damage) {
	a.Damage, a.Through = max(a.Damage, d), time.Time{}
}

func (a *account) scheduleRefill(d Damage) error {
	a.markDamage(d)
	a.NeedsRefill = true
	if err := a.save(); err != nil {
		return err
	}
	return errRefillPending
}

// putAside ends the sessions in the passive mailbox, and moves it away. remaining is the status of the active one.
func (a *account) putAside(ctx context.Context, remaining status) error {
	if err := a.releasePassive(ctx); err != nil {
		return err
	}
	if err := a.undoUnfinishedPush(ctx); err != nil {
		return err
	}
	a.pair.Logger.Warn("putting a damaged mailbox of the passive server aside, will fill it again", "mailbox", a.user)
	if _, err := a.runScript(ctx, a.passive, "aside"); err != nil {
		return err
	}
	a.rememberFormer(folders{remaining})
	a.Folders, a.Deleted, a.State = folders{}, [2]folder{}, ""
	a.NeedsRefill, a.Refills, a.RefilledAt = false, a.Refills+1, time.Now()
	return a.save()
}

// undoUnfinishedPush returns the mail to INBOX that a push was removing from the active server when the other one died. The
// user may have moved that mail, and the damaged server can no longer bring it to its new folder.
func (a *account) undoUnfinishedPush(ctx context.Context) error {
	active := a.active
	if a.RemovingAt.IsZero() || a.RemovingOn != active {
		return nil
	}
	all, err := a.fetchEverything(ctx, []side{active}, messageFields)
	if err != nil {
		return err
	}
	isSettled := map[string]bool{} // by GUID: the user sees the message, or has deleted it after the failover
	for _, m := range all {
		if m.isInFolder() || m.isExpunged && uint64(m.UID) >= firstBlock(a.round.activation, active)*uidBlock {
			isSettled[m.GUID] = true
		}
	}
	var missing copies
	for _, m := range all {
		isOfPush := m.isRemoved && !m.isBefore(a.Removed[active]) && int64(m.Saved) <= a.RemovingAt.Add(jobTimeout).Unix()
		if isOfPush && !isSettled[m.GUID] {
			missing, isSettled[m.GUID] = append(missing, m), true
		}
	}
	for _, q := range buildQueries(missing) {
		if _, err := a.runScript(ctx, active, "claim"); err != nil {
			return err
		}
		if err := a.transfer(ctx, "copy", "INBOX", q); err != nil {
			return err
		}
	}
	return nil
}

// The command "dovecot recover" creates a request, and the service replaces it by an answer.
// So only one process changes mailboxes.
const requestSuffix, answerSuffix = ".recover", ".recovered"

// Recover asks the service on this host to copy the mail that only the passive mailboxes of some users have to the active
// ones, and to fill the passive ones again. It waits for the service, and writes a line for each user to w.
func Recover(ctx context.Context, s doveadm.Server, users []string, w io.Writer) error {
	layout, err := dovecot.ReadLayout(ctx, s)
	if err != nil {
		return err
	}
	records := findRecordDir(layout)
	isStopped := func(user string) bool { return load[record](records, nameFile(user, recordSuffix)).IsStopped }

	for _, user := range users {
		if !isStopped(user) {
			return fmt.Errorf("no service on this host waits at a mailbox %s; use the name that \"mailraft status\" shows", user)
		}
	}
	for _, user := range users {
		_ = records.remove(nameFile(user, answerSuffix)) // of an interrupted command
		if err := records.write(nameFile(user, requestSuffix), nil); err != nil {
			return err
		}
	}
	for _, user := range users {
		answerFile := nameFile(user, answerSuffix)
		for isStopped(user) && load[*recovery](records, answerFile) == nil {
			if !await.Sleep(ctx, time.Second/2) {
				return errors.New("interrupted; the service will recover the mailboxes nevertheless")
			}
		}
		answer := load[recovery](records, answerFile)
		_ = records.remove(answerFile)
		_ = records.remove(nameFile(user, requestSuffix)) // if the stop has ended by itself, this must not recover the next one
		fmt.Fprintf(w, "%s: messages copied to the active server: %d\n", user, answer.Copied)
		if answer.Failure != "" {
			err = errors.Join(err, fmt.Errorf("mailbox %s: %s", user, answer.Failure))
		}
	}
	return err
}

// recovery is the answer to a request.
type recovery struct {
	Copied  int
	Failure string
}

func (a *account) isRecoveryRequested() bool {
	if !a.IsStopped {
		return false
	}
	_, err := a.pair.records.read(nameFile(a.user, requestSuffix))
	return !errors.Is(err, fs.ErrNotExist)
}

// recoverMail carries out a request of Recover. It puts the passive mailbox aside right after the last comparison, because
// the record is from before the damage, and cannot tell whether a later change is a deletion or another loss.
func (a *account) recoverMail(ctx context.Context) error {
	if !a.NeedsRefill || !a.mayRefill {
		return a.scheduleRefill(SetBack)
	}
	count, f, err := a.copyMissing(ctx)
	if err == nil {
		a.NeedsMerge, a.StrayUses = false, 0
		err = a.putAside(ctx, f[a.active])
	}
	if ctx.Err() != nil {
		return err // the next round continues, because the record says IsStopped until the request is gone
	}
	answer := recovery{Copied: count}
	if err != nil {
		answer.Failure = err.Error()
	}
	records := a.pair.records
	return errors.Join(err, store(records, nameFile(a.user, answerSuffix), answer), records.remove(nameFile(a.user, requestSuffix)))
}

// copyMissing copies the mail that only the passive server has to the active one. It returns the number of messages, and
// the status of the folders afterwards.
func (a *account) copyMissing(ctx context.Context) (count int, f folders, err error) {
	for range syncAttempts {
		var found findings
		if f, err = a.readFolders(ctx); err == nil {
			found, err = a.examine(ctx, f, true)
		}
		if err != nil {
			continue // Dovecot may have repaired an index
		}
		missing := leaveOutCarried(append(found.own, found.lost[a.active]...), a.pair.Prefix+carrierName)
		if len(missing) == 0 {
			return count, f, nil
		}
		byFolder := map[string]copies{}
		for _, m := range missing {
			byFolder[m.Folder] = append(byFolder[m.Folder], m)
		}
		for _, name := range slices.Sorted(maps.Keys(byFolder)) {
			messages := byFolder[name]
			if err := a.carryOver(ctx, messages); err != nil {
				return count, f, err
			}
			count += len(messages)
		}
	}
	return count, f, errors.Join(errors.New("the active server still lacks mail"), err)
}

// carrierName begins the name of each temporary folder of carryOver.
const carrierName = "Recovered-"

// leaveOutCarried leaves out the second copies that a failed recovery has left in its temporary folders.
func leaveOutCarried(missing copies, carrierPrefix string) copies {
	isCarried := func(m message) bool { return strings.HasPrefix(m.Folder, carrierPrefix) }
	hasOriginal := map[string]bool{} // by GUID
	for _, m := range missing.without(isCarried) {
		hasOriginal[m.GUID] = true
	}
	return missing.without(func(m message) bool { return isCarried(m) && hasOriginal[m.GUID] })
}

// carryOver copies messages of one passive folder to the active server, where they get new UIDs. doveadm can only
// synchronize whole folders, so they travel in a temporary one. The user had this mail, so no quota may refuse it.
func (a *account) carryOver(ctx context.Context, messages copies) error {
	carrier, target := a.pair.Prefix+carrierName+rand.Text()[:8], messages[0].Folder
	if messages[0].isRemoved { // their folder is not known
		target = "INBOX"
	}
	if err := a.confirmRoles(ctx); err != nil {
		return err
	}
	if _, err := a.runScript(ctx, a.active, "claim"); err != nil {
		return err
	}
	options := ignoreQuota[a.pair.Version] + keepNothing[a.pair.Version]
	if err := a.transfer(ctx, options+"copy", carrier, buildQueries(messages)...); err != nil {
		return err
	}
	if _, err := a.runSync(ctx, a.passive, false, "-1", "-f", "-m", carrier); err != nil {
		return err
	}
	if err := a.transfer(ctx, options+"move", target, query{side: a.active, terms: []string{"mailbox", carrier, "all"}}); err != nil {
		return err
	}
	return a.run(ctx, a.active, "mailbox delete", "-e", "--", carrier) // -e: only if it is empty
}
