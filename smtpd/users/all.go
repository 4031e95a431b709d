package users

// All returns every user, sorted by name.
func (f *File) All() (list []User) {
	for _, e := range f.currentEntries() {
		list = append(list, e.user)
	}
	return list
}
