package coverage

import "mailraft/fsm/tables"

// throttleRows is the number of rows that Rebuild reads between calls to throttle.
const throttleRows = 1000

// Rebuild recomputes the sums from the view returned by open. The sums are only
// kept in memory, so this is necessary at startup and after installing a
// snapshot. The scan is slow, so entries continue to be applied while it runs.
// Update buffers their changes, and Rebuild applies them at the end.
//
// Rebuild calls throttle periodically so that the caller can limit its CPU
// usage, and stops if throttle returns an error. If Reset is called during the
// scan, Rebuild returns nil but the sums remain incomplete, and the caller must
// try again.
func (s *Sums) Rebuild(open func() *tables.View, throttle func() error) error {
	c := &backlog{}
	s.mu.Lock()
	s.complete, s.databases = false, nil
	s.backlog = c
	s.mu.Unlock()

	v := open() // only after Update has started buffering, so no change is missed
	defer v.Close()
	counted := Sums{databases: map[string]*series{}}
	if err := counted.addRows(v, throttle); err != nil {
		s.Reset()
		return err
	}

	// Publish the sums and catch up with the changes made during the scan.
	index := v.Applied().Index
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.backlog != c { // Reset was called
		return nil
	}
	s.complete, s.databases = true, counted.databases
	s.scannedIndex = index
	s.backlog = nil
	for _, x := range c.commits { // skip commits that the view already included
		if x.index > index {
			s.apply(x.changes...)
		}
	}
	return nil
}

// addRows adds every Safety Net delivery in v.
func (s *Sums) addRows(v *tables.View, throttle func() error) error {
	// Count the deliveries using the index, because a series can only split
	// them into small spans if they arrive in time order.
	n := 0
	for k := range v.ScanPrefix(tables.Tab(tables.TabSafetyNet)) {
		s.apply(tables.SafetyNetChange{Key: k})
		if n++; n%throttleRows == 0 {
			if err := throttle(); err != nil {
				return err
			}
		}
	}

	// Add the sizes, which are stored in the message rows. Scanning those
	// sequentially takes a third of the time of looking one up for each
	// delivery.
	for row := range v.HeldRows() {
		for i := range row.Recipients {
			if r := &row.Recipients[i]; r.InSafetyNet() {
				s.seriesOf(string(tables.SafetyNetPrefix(r.Database))).change(r.Done, 0, row.Content.Size)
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
