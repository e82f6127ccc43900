// Reads an expression from each line, and prints its next three times after the argument, in seconds since 1970.
// An invalid expression gets an empty line.
package main

import (
	"bufio"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/robfig/cron/v3"
)

func main() {
	from, err := time.Parse(time.RFC3339, os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); fmt.Println() {
		schedule, err := cron.ParseStandard(lines.Text())
		if err != nil {
			continue
		}
		for n, at := 0, schedule.Next(from); n < 3 && !at.IsZero(); n, at = n+1, schedule.Next(at) {
			fmt.Print(at.Unix(), " ")
		}
	}
}
