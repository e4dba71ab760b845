"""Flask on the pool of psycopg 3."""

import os

from flask import Flask
from psycopg_pool import ConnectionPool

pool = ConnectionPool(os.environ["DATABASE_URL"], min_size=1, max_size=2, open=True)
app = Flask(__name__)
app.testing = True


@app.post("/like/<int:locks>")
def like(locks):
    with pool.connection() as conn:
        (likes,) = conn.execute("SELECT likes FROM posts" + " FOR UPDATE" * locks).fetchone()
        conn.execute("UPDATE posts SET likes = %s", [likes + 1])
    return ""
