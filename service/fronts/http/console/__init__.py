"""The web console: server-rendered pages on the same core as the command line.

`mount` adds it to a listener and loads `site` on the first request. `site` signs callers in with `sessions`, finds the
route in `pages`, and hands it a `visit`. `rendering` turns the result into HTML from `templates`, using `formats`.
`actions` carries out a form once, if its plan still holds.
"""

FORM_BYTES_MAX = 1 << 20
