import java.sql.DriverManager;
import java.sql.SQLException;

/** Connects to each URL, and prints the current user or the SQLSTATE of the login error. */
class Who {
    public static void main(String[] urls) {
        for (String url : urls) {
            try (var conn = DriverManager.getConnection("jdbc:" + url)) {
                var rows = conn.createStatement().executeQuery("SELECT current_user");
                rows.next();
                System.out.println(rows.getString(1));
            } catch (SQLException refusal) {
                System.err.println(refusal);
                System.out.println(refusal.getSQLState());
            }
        }
    }
}
