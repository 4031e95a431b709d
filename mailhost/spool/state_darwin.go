package spool

import (
	"errors"
	"os"
)

func readState(*os.File) (fileState, error) {
	return fileState{}, errors.New("copying the queue of Postfix needs Linux")
}
