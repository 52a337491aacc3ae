"""What every part of the client uses: settings, threads, and the encoding of records and bodies."""
