package queuemirror

import (
	"errors"
	"os"
)

// readState always fails on macOS, where the mirror isn't supported.
func readState(*os.File) (fileState, error) {
	return fileState{}, errors.New("mirroring the Postfix queue requires Linux")
}
