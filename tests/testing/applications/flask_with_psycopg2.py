"""Flask on the pool of psycopg2."""

import os

from flask import Flask
from psycopg2.pool import ThreadedConnectionPool

pool = ThreadedConnectionPool(2, 10, os.environ["DATABASE_URL"])
app = Flask(__name__)
app.testing = True


@app.post("/like/<int:locks>")
def like(locks):
    conn = pool.getconn()
    try:
        cursor = conn.cursor()
        cursor.execute("SELECT likes FROM posts" + " FOR UPDATE" * locks)
        cursor.execute("UPDATE posts SET likes = %s", [cursor.fetchone()[0] + 1])
        conn.commit()
    finally:
        pool.putconn(conn)
    return ""
