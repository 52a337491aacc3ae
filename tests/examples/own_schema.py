"""The SQL of docs/tables.md that gives the client's tables a schema of their own."""

import re

from tests.support import toolchains

PAGE = (toolchains.ROOT / "docs/tables.md").read_text("utf-8")
OWN_SCHEMA = re.search("```sql\n(CREATE SCHEMA.*?)```", PAGE, re.DOTALL)[1].replace("bank", "postgres")
OUR_RELATIONS = "SELECT relname FROM pg_class WHERE starts_with(relname, 'tallymq_') ORDER BY 1"
