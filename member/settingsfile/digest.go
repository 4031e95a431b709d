package settingsfile

import "mailraft/fsm/tables"

// Digest identifies the version of the settings file at path, valid or not. A
// file that can't be read counts as empty.
func Digest(path string) string {
	content, _ := read(path)
	return tables.SettingsFile{Content: content}.Digest()
}
