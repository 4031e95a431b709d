package coverage

import "mailraft/fsm/tables"

// throttleRows is the number of rows that Rebuild reads between calls to throttle.
const throttleRows = 1000

// Rebuild recomputes the sums from the view returned by open. The sums are only
// kept in memory, so this is necessary at startup and after installing a
// snapshot. The scan is slow, so log entries continue to be applied while it
// runs. Update buffers their changes in s.backlog, and Rebuild applies them at
// the end.
//
// Rebuild calls throttle periodically so that the caller can limit its CPU
// usage, and stops if throttle returns an error. If Reset is called during the
// scan, Rebuild returns nil but the sums remain incomplete, and the caller must
// try again.
func (s *Sums) Rebuild(open func() *tables.View, throttle func() error) error {
	buffered := &backlog{}
	s.mu.Lock()
	s.complete, s.databases = false, nil
	s.backlog = buffered
	s.mu.Unlock()

	v := open() // only after Update has started buffering, so no change is missed
	defer v.Close()
	scanned := Sums{databases: map[string]*series{}}
	if err := scanned.addRows(v, throttle); err != nil {
		s.Reset()
		return err
	}

	// Publish the sums and catch up with the changes made during the scan. From
	// now on, Update ignores commits up to scannedIndex, which the scan has
	// already counted.
	index := v.Applied().Index
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.backlog != buffered { // Reset was called, so the scan is out of date
		return nil
	}
	s.complete, s.databases = true, scanned.databases
	s.scannedIndex = index
	s.backlog = nil
	for _, x := range buffered.commits {
		if x.index > index {
			s.apply(x.changes...)
		}
	}
	return nil
}

// addRows adds every Safety Net delivery in v. It makes two passes, one to
// count the deliveries and one to add their sizes.
func (s *Sums) addRows(v *tables.View, throttle func() error) error {
	// Count the deliveries using the TabSafetyNet index, which is sorted by
	// database and time. The order matters, because a series can only split its
	// totals into short spans of time if deliveries are added oldest first. The
	// index has no sizes, so each delivery counts as zero bytes for now.
	n := 0
	for k := range v.ScanPrefix(tables.Tab(tables.TabSafetyNet)) {
		s.apply(tables.SafetyNetChange{Key: k})
		if n++; n%throttleRows == 0 {
			if err := throttle(); err != nil {
				return err
			}
		}
	}

	// Add the sizes, which are stored in the message rows. HeldRows scans all
	// of those, including messages outside the Safety Net, but that takes a
	// third of the time of looking one up for each delivery.
	for row := range v.HeldRows() {
		for i := range row.Recipients {
			if r := &row.Recipients[i]; r.InSafetyNet() {
				// Add 0 to the count, since the first pass included this delivery.
				s.ensureSeries(string(tables.SafetyNetPrefix(r.Database))).change(r.Done, 0, row.Content.Size)
			}
		}
		if n++; n%throttleRows == 0 {
			if err := throttle(); err != nil {
				return err
			}
		}
	}
	return nil
}
