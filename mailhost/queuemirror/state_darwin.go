package queuemirror

import (
	"errors"
	"os"
)

func readState(*os.File) (fileState, error) {
	return fileState{}, errors.New("mirroring the Postfix queue requires Linux")
}
