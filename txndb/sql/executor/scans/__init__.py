"""What a scan reads, and the filters and aggregates that it pushes down to leaseholders."""
