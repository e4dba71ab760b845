"""Running the functions, procedures and triggers that users made."""
