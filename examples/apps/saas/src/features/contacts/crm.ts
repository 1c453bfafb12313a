/** Stands in for the client of a tenant's CRM. */
export const crmOf = (tenant: string) => ({
  contactsOf: async (user: string): Promise<string[]> => [
    `everybody@${tenant}.example`,
    `friend.of.${user}`,
  ],
});
